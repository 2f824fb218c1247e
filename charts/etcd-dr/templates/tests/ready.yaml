{{- /*
A digest of the operator's pod template. Each pod receives it as POD_TEMPLATE_DIGEST and returns it in a response header,
so the test can recognize the pods of an earlier revision. The digest is empty in the rendering that is hashed.
*/}}
{{- define "etcd-dr.podTemplateDigest" -}}
{{- if not .isHashingPodTemplate -}}
{{- $context := set (omit . "isHashingPodTemplate") "isHashingPodTemplate" true -}}
{{- $deployment := include (print .Template.BasePath "/deployment.yaml") $context | fromYaml -}}
{{- $deployment.spec.template | toJson | sha256sum | trunc 16 -}}
{{- end -}}
{{- end }}

{{- include "etcd-dr.applyDefaults" . }}
# `helm test`: the rollout is complete, and the pods behind the Service are ready and can store snapshots.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "etcd-dr.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labelsWith" (list . (dict "app.kubernetes.io/component" "test")) | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with include "etcd-dr.pullSecrets" . }}
  imagePullSecrets: {{- nindent 4 . }}
  {{- end }}
  securityContext: {{- include "etcd-dr.podSecurity" . | nindent 4 }}
  {{- include "etcd-dr.placement" . | trim | nindent 2 }}
  containers:
    - name: ready
      image: {{ include "etcd-dr.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - python3
        - -c
        - |
          import sys, time
          from http.client import HTTPException
          from urllib.error import HTTPError
          from urllib.request import ProxyHandler, build_opener

          URL = "http://{{ include "etcd-dr.fullname" . }}.{{ .Release.Namespace }}.svc:{{ .Values.service.port }}"
          PODS = "kubectl get pods -n {{ .Release.Namespace }} -l app.kubernetes.io/instance={{ .Release.Name }}"
          POD_TEMPLATE_DIGEST = "{{ include "etcd-dr.podTemplateDigest" . }}"
          TIMEOUT_SECONDS = 180
          # The Service picks a pod for each connection, including unready pods. This many requests reach all of them.
          REQUESTS = {{ include "etcd-dr.replicas" . | int | add1 | mul 20 }}
          opener = build_opener(ProxyHandler({}))

          def get(path):
              """Return whether a pod of this revision reported success, and its response or the problem."""
              try:
                  response = opener.open(URL + path, timeout=30)
              except HTTPError as error:
                  response = error
              with response:
                  body = response.read().decode().strip()
              if response.headers.get("Pod-Template-Digest") != POD_TEMPLATE_DIGEST:
                  return False, "the rollout is not complete: a pod of another revision is still running"
              return response.status == 200, body

          def check_pods():
              """Return the problems of the first path that has any, and the successful responses."""
              problems, reports = set(), set()
              round_deadline = time.monotonic() + 25
              for path in ("/storez", "/readyz"):
                  for _ in range(REQUESTS):
                      try:
                          is_ok, text = get(path)
                      except (OSError, HTTPException) as error:
                          return problems | {f"cannot connect to {URL}{path}: {error}"}, reports
                      (reports if is_ok else problems).add(text)
                      if problems and time.monotonic() > round_deadline:  # a store that hangs delays every response
                          break
                  if problems:
                      break
              return problems, reports

          deadline = time.monotonic() + TIMEOUT_SECONDS
          printed = set()
          while True:
              problems, reports = check_pods()
              if not problems:
                  print(*sorted(reports), sep="\n")
                  break
              if time.monotonic() >= deadline:
                  sys.exit("\n".join(["FAILED:", *sorted(problems), "To list the operator's pods, run:", "  " + PODS]))
              for problem in sorted(problems - printed):
                  print("waiting:", problem, flush=True)
              printed |= problems
              time.sleep(3)
      resources: {{- include "etcd-dr.resources" . | nindent 8 }}
      securityContext: {{- include "etcd-dr.containerSecurity" . | nindent 8 }}

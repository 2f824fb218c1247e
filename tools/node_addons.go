// The add-ons and the workload of the realistic test cluster (tests/real/kubeadm/addons.yaml).
//
//	addons network     installs the pod network on the node $NODE_NAME, like flannel's host-gw backend
//	addons webhook     serves an admission webhook that allows every request
//	addons serve       serves a page
//	addons fetch URL   exits after it has fetched the page
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"time"
)

const serviceAccount = "/var/run/secrets/kubernetes.io/serviceaccount"
const cniConfigPath = "/etc/cni/net.d/10-pods.conflist"
const cniConfig = `{"cniVersion": "0.4.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "forceAddress": true, "hairpinMode": true, "ipMasq": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": %q}]]}
}, {"type": "portmap", "capabilities": {"portMappings": true}}]}`

// A connection that is kept alive would stay with an API server that has lost power.
var client = http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

type node struct {
	Metadata struct{ Name string }
	Spec     struct{ PodCIDR string }
	Status   struct {
		Addresses []struct{ Type, Address string }
	}
}

func main() {
	switch os.Args[1] {
	case "network":
		os.Setenv("SSL_CERT_FILE", serviceAccount+"/ca.crt")
		for applied := map[string]string{}; ; time.Sleep(2 * time.Second) {
			if err := syncNetwork(applied); err != nil {
				log.Print(err)
			}
		}
	case "webhook":
		log.Fatal(http.ListenAndServeTLS(":8443", "/tls/tls.crt", "/tls/tls.key", http.HandlerFunc(allow)))
	case "serve":
		http.HandleFunc("/", func(writer http.ResponseWriter, _ *http.Request) { fmt.Fprint(writer, `"hello"`) })
		log.Fatal(http.ListenAndServe(":8080", nil))
	case "fetch":
		for page := ""; page != "hello"; {
			if err := getJSON(os.Args[2], "", &page); err != nil {
				log.Print(err)
				time.Sleep(time.Second)
			}
		}
	default:
		log.Fatalf("unknown command %s", os.Args[1])
	}
}

// syncNetwork configures the pod subnet of each Node. applied maps the configured subnets to their nodes' addresses.
func syncNetwork(applied map[string]string) error {
	token, err := os.ReadFile(serviceAccount + "/token")
	if err != nil {
		return err
	}
	var nodes struct{ Items []node }
	if err := getJSON("https://"+os.Getenv("KUBERNETES_SERVICE_HOST")+"/api/v1/nodes", string(token), &nodes); err != nil {
		return err
	}
	for _, node := range nodes.Items {
		subnet := node.Spec.PodCIDR
		for _, address := range node.Status.Addresses {
			if address.Type != "InternalIP" || subnet == "" || applied[subnet] == address.Address {
				continue
			}
			if node.Metadata.Name == os.Getenv("NODE_NAME") {
				err = os.WriteFile(cniConfigPath, fmt.Appendf(nil, cniConfig, subnet), 0o644)
			} else {
				err = exec.Command("ip", "route", "replace", subnet, "via", address.Address).Run()
			}
			if err != nil {
				log.Printf("cannot configure %s of %s: %v", subnet, node.Metadata.Name, err)
				continue
			}
			applied[subnet] = address.Address
		}
	}
	return nil
}

func getJSON(url, token string, result any) error {
	request, err := http.NewRequest("GET", url, nil)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", url, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(result)
}

func allow(writer http.ResponseWriter, request *http.Request) {
	var review struct{ Request struct{ UID string } }
	if err := json.NewDecoder(request.Body).Decode(&review); err != nil {
		http.Error(writer, err.Error(), http.StatusBadRequest)
		return
	}
	writer.Header().Set("Content-Type", "application/json")
	const response = `{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": {"uid": %q, "allowed": true}}`
	fmt.Fprintf(writer, response, review.Request.UID)
}

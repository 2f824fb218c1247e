# Generated from the configuration models by `python -m tools.chart_files`. Do not edit.
file_settings:
- config.clusters.etcd.cacert
- config.clusters.etcd.cert
- config.clusters.etcd.key
- config.clusters.etcd.password_file
- config.clusters.talos.config_file
- config.clusters.external_backups.token_file
- config.clusters.control_plane.ssh.identity_file
- config.clusters.control_plane.ssh.config_file
- config.clusters.control_plane.local.root
- config.clusters.control_plane.pods.kubeconfig
- config.clusters.control_plane_files.encryption_config
- config.stores.s3.ca_file
- config.stores.s3.credentials_file
- config.stores.s3.access_key_file
- config.stores.s3.secret_key_file
- config.stores.s3.session_token_file
- config.stores.s3.sse_customer_key_file
- config.stores.azure.ca_file
- config.stores.azure.account_key_file
- config.stores.azure.sas_token_file
- config.stores.azure.connection_string_file
- config.stores.gcs.ca_file
- config.stores.gcs.credentials_file
- config.stores.directory.path
- config.encryption.recipients_files
- config.encryption.identity_files
- config.trust.signers_files
- config.trust.signing_key
- config.scratch_dir
- config.state_dir
- config.tools.directories
- config.status_page.token_file
- config.notifications.url_file
- config.notifications.routing_key_file
- config.notifications.headers_file
- config.notifications.ca_file
- config.kubernetes.kubeconfig
credential_assignments:
  s3:
    credentials_file: AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=...
    access_key_file: AWS_ACCESS_KEY_ID=...
    secret_key_file: AWS_SECRET_ACCESS_KEY=...
    session_token_file: AWS_SESSION_TOKEN=...
  azure:
    account_key_file: AZURE_STORAGE_KEY=...
    sas_token_file: AZURE_STORAGE_SAS_TOKEN='...'
    connection_string_file: AZURE_STORAGE_CONNECTION_STRING='...'
  gcs:
    credentials_file: GOOGLE_APPLICATION_CREDENTIALS=FILE
default_secret_keys:
  s3:
    access_key_file: access-key
    secret_key_file: secret-key
  azure:
    account_key_file: account-key
  gcs:
    credentials_file: service-account.json

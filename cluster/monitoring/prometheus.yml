# The part of a configuration of Prometheus that watches Tidemill. docs/operations.md says how to create the token.
rule_files: [alerts.yml]

scrape_configs:
  - job_name: tidemill # the alert rules rely on this name
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: tidemill-token}
    static_configs:
      - targets: [10.0.0.1:7480, 10.0.0.2:7480, 10.0.0.3:7480]
      # With several clusters, add an entry for each one to this job, and name it in the label `cluster`:
      # - {targets: [10.0.1.1:7480, 10.0.1.2:7480, 10.0.1.3:7480], labels: {cluster: staging}}

# An example configuration of Prometheus for one cluster on three machines; docs/monitoring.md explains it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: docent
    scheme: https
    tls_config:
      # The output of `docent secret ca`. If the nodes have a certificate of your own, append its CA.
      ca_file: docent-ca.pem
    authorization:
      # The output of `docent keys create --role metrics`.
      credentials_file: docent-metrics.key
    static_configs:
      - labels:
          # An optional name that appears in alerts. It must be the same for all members of a cluster.
          cluster: production
        targets:
          # Every coordinator, at its `listen` address.
          - 10.0.0.11:7401
          - 10.0.0.12:7401
          - 10.0.0.13:7401
          # Every node, at its `query_listen` address and not through a load balancer.
          - 10.0.0.11:7501
          - 10.0.0.12:7501
          - 10.0.0.13:7501

# Generated from conf/kubernetes/components/metrics/pod-monitor.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: heddle
  namespace: heddle
  labels:
    app.kubernetes.io/name: heddle
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: heddle
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        # conf/monitoring uses the label for the name of the node.
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: instance

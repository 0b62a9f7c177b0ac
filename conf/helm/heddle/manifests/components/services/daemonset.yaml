# Generated from conf/kubernetes/components/services/daemonset.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
# A variable instead of a key in the ConfigMap, so that a node changes only when its pod is replaced.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: heddle
  namespace: heddle
spec:
  template:
    spec:
      containers:
        - name: heddle
          env:
            - name: HEDDLE_SERVICES
              value: "true"

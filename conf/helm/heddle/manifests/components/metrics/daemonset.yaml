# Generated from conf/kubernetes/components/metrics/daemonset.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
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
            - name: HEDDLE_METRICS_PORT
              value: "7949"
          ports:
            - {name: metrics, containerPort: 7949, hostPort: 7949, protocol: TCP}

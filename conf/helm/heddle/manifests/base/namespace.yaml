# Generated from conf/kubernetes/base/namespace.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: v1
kind: Namespace
metadata:
  name: heddle
  labels:
    # The daemon uses the node's network namespace and some of its directories.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged

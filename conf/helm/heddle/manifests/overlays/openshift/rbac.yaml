# Generated from conf/kubernetes/overlays/openshift/rbac.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: heddle-privileged
  namespace: heddle
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:privileged
subjects:
  - kind: ServiceAccount
    name: heddle
    namespace: heddle

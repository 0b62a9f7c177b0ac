# Generated from conf/kubernetes/overlays/gke/quota.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
# Outside of kube-system, GKE admits pods of a critical priority class only if there is a quota for it.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: heddle
  namespace: heddle
spec:
  hard:
    pods: 1G
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}

# Services without kube-proxy (docs/guides/replace-kube-proxy.md). Add it to a kustomization of your own:
#
#   resources: [heddle/conf/kubernetes/base]          # or one of ../../overlays
#   components: [heddle/conf/kubernetes/components/services]
#
# A node that never had kube-proxy also needs "api_servers" in the ConfigMap.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - rbac.yaml
patches:
  - path: daemonset.yaml

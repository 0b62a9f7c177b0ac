# Addresses for Services of the type LoadBalancer (docs/guides/load-balancer.md). Add it to a kustomization of your own:
#
#   resources: [heddle/conf/kubernetes/base]          # or one of ../../overlays
#   components: [heddle/conf/kubernetes/components/load-balancer]
#
# The ConfigMap heddle needs [[load_balancer.pools]].
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - rbac.yaml
  - deployment.yaml

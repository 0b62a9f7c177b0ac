# Heddle in a cluster that uses flannel: docs/guides/migrate-from-flannel.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - path: config.yaml

# GKE and other nodes with Container-Optimized OS, where /opt is read-only.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - quota.yaml
patches:
  - path: directories.yaml
    target: {group: apps, version: v1, kind: DaemonSet, name: heddle, namespace: heddle}

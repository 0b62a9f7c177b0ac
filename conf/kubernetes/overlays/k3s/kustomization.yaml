# k3s with --flannel-backend=none, whose containerd then uses the usual directories.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
patches:
  - path: config.yaml

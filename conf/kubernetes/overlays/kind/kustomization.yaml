# kind with networking.disableDefaultCNI: true. It uses the usual directories, and kubeadm has the cluster CIDRs.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base

# Talos without flannel. It uses the usual directories, and the Nodes yield the cluster CIDRs.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base

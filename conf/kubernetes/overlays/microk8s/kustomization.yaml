# MicroK8s, with its default network plugin disabled. It must be told to assign pod CIDRs: see docs/operate/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
patches:
  - path: config.yaml
  - path: directories.yaml
    target: {group: apps, version: v1, kind: DaemonSet, name: heddle, namespace: heddle}

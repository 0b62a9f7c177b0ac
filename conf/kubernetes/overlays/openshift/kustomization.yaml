# OpenShift, where Multus runs first and reads the cluster network's configuration from /run/multus. It assigns no pod CIDRs:
# see docs/operate/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  # Lets the pods be privileged, without which SELinux keeps them from the node's directories.
  - rbac.yaml
patches:
  - path: config.yaml
  - path: directories.yaml
    target: {group: apps, version: v1, kind: DaemonSet, name: heddle, namespace: heddle}

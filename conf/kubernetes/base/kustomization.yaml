# Heddle for nodes with plugins in /opt/cni/bin: `kubectl apply -k conf/kubernetes/base`.
# ../heddle.yaml is the rendered form, ../overlays are for nodes with other directories, ../cleanup.yaml removes Heddle.
# Atomic fields, such as fieldRef and matchConstraints, spell out their defaults. Otherwise server-side apply would report a conflict.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - namespace.yaml
  - rbac.yaml
  - admission-policy.yaml
  - config.yaml
  - daemonset.yaml
configurations:
  - name-references.yaml

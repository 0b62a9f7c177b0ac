# Generated from conf/kubernetes/base/rbac.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: heddle
  namespace: heddle
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: heddle
rules:
  # list, watch: discover the peers with their addresses and pod CIDRs.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # NetworkPolicies, with the namespaces and pods that they select. Only required with "network_policy = true" in config.yaml.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  # To notice when that kind is installed.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [clusternetworkpolicies.policy.networking.k8s.io]
    verbs: [watch]
  # The problems of a ClusterNetworkPolicy.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # The names of Services in `heddle flows`, and the address of the DNS Service for domainNames.
  - apiGroups: [""]
    resources: [services]
    verbs: [list, watch]
  # Only while `heddle policy suggest` runs: the selectors of workloads, the ports behind Ingresses, and the addresses of the API servers.
  # A stopping daemon also reads whether its DaemonSet still selects the node. If another network's CNI configuration file sorts
  # first, the daemon looks for that network's DaemonSet.
  - apiGroups: [apps]
    resources: [deployments, statefulsets, daemonsets]
    verbs: [list]
  - apiGroups: [networking.k8s.io]
    resources: [ingresses]
    verbs: [list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [kubernetes]
    verbs: [get]
  # The cluster CIDRs, unless config.yaml has them. A Role would not stay in kube-system if kustomize sets a namespace.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kubeadm-config, kube-proxy]
    verbs: [get]
  # Only while `heddle doctor` runs, to test admission-policy.yaml.
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingadmissionpolicies]
    verbs: [list]
  # patch: set the annotations heddle.dev/* and the condition NetworkUnavailable of this node. This does not include taints and
  # the rest of the specification. RBAC cannot restrict it to one Node and to these fields: admission-policy.yaml does.
  - apiGroups: [""]
    resources: [nodes/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: heddle
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: heddle
subjects:
  - kind: ServiceAccount
    name: heddle
    namespace: heddle

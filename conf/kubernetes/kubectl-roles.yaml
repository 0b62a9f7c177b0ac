# The rights of the users of `kubectl heddle` (docs/operate/kubectl.md). This file binds them to nobody.
# status, doctor, flows, events, policy, version and ui. A user can run any command of `heddle` in the containers of the daemons.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: heddle-operator
  namespace: heddle
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  # The API server checks `get` for a WebSocket, and newer versions also `create`.
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [get, create]
---
# In addition for trace, check, report and `doctor --privileged`. A user can create privileged pods, and is therefore root on all nodes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: heddle-operator-privileged
  namespace: heddle
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, delete]
---
# Pods, workloads and Services as arguments. The ClusterRole `view` has these rights, too.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: heddle-operator-lookup
rules:
  - apiGroups: [""]
    resources: [pods, services]
    verbs: [get, list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
---
# check-takeover.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: heddle-operator-takeover
rules:
  - apiGroups: [""]
    resources: [services, nodes, pods]
    verbs: [list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list]
  # Add the name of Heddle's or kube-proxy's ConfigMap if it has another one.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [heddle, kube-proxy, kube-proxy-config]
    verbs: [get]
  - apiGroups: [apps]
    resources: [daemonsets]
    resourceNames: [kube-proxy]
    verbs: [get]

# Generated from conf/kubernetes/components/load-balancer/rbac.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: heddle-controller
  namespace: heddle
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: heddle-controller
rules:
  # The addresses of Nodes are never assigned.
  - apiGroups: [""]
    resources: [services, nodes]
    verbs: [list, watch]
  # The addresses of the API servers.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [kubernetes]
    verbs: [list, watch]
  # patch: set the addresses, an annotation and the finalizer. This does not include the specification.
  - apiGroups: [""]
    resources: [services/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: heddle-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: heddle-controller
subjects:
  - kind: ServiceAccount
    name: heddle-controller
    namespace: heddle
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: heddle-controller
  namespace: heddle
rules:
  # The election of the leader. RBAC cannot restrict create to one name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [heddle-controller]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: heddle-controller
  namespace: heddle
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: heddle-controller
subjects:
  - kind: ServiceAccount
    name: heddle-controller
    namespace: heddle
---
# The daemons cannot change what they announce.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: heddle-announcer
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  # The problems of a Service.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: heddle-announcer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: heddle-announcer
subjects:
  - kind: ServiceAccount
    name: heddle
    namespace: heddle

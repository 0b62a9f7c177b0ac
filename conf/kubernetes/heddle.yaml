# Heddle in one file: `kubectl apply -f conf/kubernetes/heddle.yaml`. It is the output of `kubectl kustomize
# conf/kubernetes/base` with comments; a test compares them.
apiVersion: v1
kind: Namespace
metadata:
  name: heddle
  labels:
    # The daemon uses the node's network namespace and some of its directories.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
---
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
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: heddle
  namespace: heddle
data:
  # `heddle config init` writes a file that describes all keys. After a change: kubectl -n heddle rollout restart daemonset heddle
  heddle.toml: |
    membership = "kubernetes"
    # The value of --cluster-cidr of kube-controller-manager. The daemon discovers ranges that are missing here.
    cluster_cidrs = []
    # Enforce NetworkPolicies.
    network_policy = true
    # For the health checks of the DaemonSet. The port must be free on each node.
    http = "127.0.0.1:7948"
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: heddle
  namespace: heddle
  labels:
    app.kubernetes.io/name: heddle
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: heddle
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 10%
  template:
    metadata:
      labels:
        app.kubernetes.io/name: heddle
    spec:
      serviceAccountName: heddle
      # Only the daemon gets a token, see the volume api-access.
      automountServiceAccountToken: false
      # A Service named heddle-metrics would set HEDDLE_METRICS_PORT, which overrides a key.
      enableServiceLinks: false
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        # SELinux keeps the usual type, container_t, from the node's directories and from BPF. Without SELinux, this has no effect.
        seLinuxOptions: {type: spc_t, level: s0}
      priorityClassName: system-node-critical
      hostNetwork: true
      dnsPolicy: Default
      # The kernel keeps forwarding packets without the daemon, so a termination needs no time.
      terminationGracePeriodSeconds: 5
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      initContainers:
        - name: install
          image: localhost/heddle:0.8.0
          imagePullPolicy: IfNotPresent
          # Copies /heddle-cni to this directory and creates the names of its plugins. It does not replace files of other
          # programs. The directory has the same path as on the node, because it is stored in the list of installed files.
          args: [install, --from, /heddle-cni, --bin-dir, /opt/cni/bin]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # The directory can belong to another user, as with Kubespray. The container has no other writable one.
              add: [DAC_OVERRIDE]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          volumeMounts:
            - {name: cni-bin, mountPath: /opt/cni/bin}
      containers:
        - name: heddle
          image: localhost/heddle:0.8.0
          imagePullPolicy: IfNotPresent
          args: [daemon]
          env:
            - name: HEDDLE_NODE_NAME
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: spec.nodeName
            # /proc/sys is read-only in a container.
            - name: HEDDLE_SYSCTL_DIR
              value: /host/proc/sys
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # NET_ADMIN for links, routes, neighbours, nftables and network sysctls, BPF for the fast path and a guard, NET_BIND_SERVICE for
              # ports below 1024, such as that of BGP, and DAC_OVERRIDE for mounted directories that belong to another user.
              add: [NET_ADMIN, BPF, NET_BIND_SERVICE, DAC_OVERRIDE]
          startupProbe:
            httpGet: {host: 127.0.0.1, port: 7948, path: /healthz}
            periodSeconds: 1
            failureThreshold: 120
          # The state of the daemon itself, independent of the API server and of peers.
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 7948, path: /healthz}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # New pods can start and running ones are connected. A fault of another node does not count.
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 7948, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 20m, memory: 32Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/heddle, readOnly: true}
            - {name: state, mountPath: /var/lib/heddle}
            - {name: run, mountPath: /run/heddle}
            # Leased addresses: for the metrics, and for `heddle trace` on other nodes.
            - {name: leases, mountPath: /var/lib/cni/networks, readOnly: true}
            # What the plugins and the runtime have stored about each pod: to restore its rules after a reload of the firewall, and to name it.
            - {name: plugin-records, mountPath: /run/heddle-cni, readOnly: true}
            - {name: runtime-cache, mountPath: /var/lib/cni/results, readOnly: true}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            # For `heddle doctor`, which expects this path, whichever the node has.
            - {name: cni-bin, mountPath: /opt/cni/bin, readOnly: true}
            - {name: sysctl, mountPath: /host/proc/sys/net}
            - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: heddle
        - name: state
          hostPath: {path: /var/lib/heddle, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: /run/heddle, type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}
        - name: cni-bin
          hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}
        - name: sysctl
          hostPath: {path: /proc/sys/net, type: Directory}
        - name: leases
          hostPath: {path: /var/lib/cni/networks, type: DirectoryOrCreate}
        - name: plugin-records
          hostPath: {path: /run/heddle-cni, type: DirectoryOrCreate}
        - name: runtime-cache
          hostPath: {path: /var/lib/cni/results, type: DirectoryOrCreate}
        - name: api-access
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3600}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: ca.crt}]
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}
---
# Restricts each daemon to its own Node. The API server adds the name of the node to the credentials of a pod's service account token. With
# this policy, a token that was stolen from one node cannot change the annotations or the status of another one.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: heddle-own-node
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [nodes, nodes/status]
        scope: "*"
  matchConditions:
    # kustomize can move the account to another namespace, and give its name a prefix.
    - name: is-heddle
      expression: request.userInfo.username.matches("^system:serviceaccount:.*heddle$")
  variables:
    - name: nodeName
      expression: request.userInfo.extra[?"authentication.kubernetes.io/node-name"][0].orValue("")
  validations:
    - expression: variables.nodeName != "" && variables.nodeName == request.name
      message: an account whose name ends with heddle can only change the Node on which its pod runs; give a daemon outside a pod another account
      reason: Forbidden
    # Peers accept only underlay addresses that are in the Node's status.
    - expression: object.status.?addresses.orValue([]) == oldObject.status.?addresses.orValue([])
      message: the service account heddle cannot change the addresses of a Node
      reason: Forbidden
    # Labels attract workloads.
    - expression: object.metadata.?labels.orValue({}) == oldObject.metadata.?labels.orValue({})
      message: the service account heddle cannot change the labels of a Node
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: heddle-own-node
spec:
  policyName: heddle-own-node
  validationActions: [Deny]
---
# The credentials of kubelet cannot change Heddle's annotations at all.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: heddle-annotations
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [nodes, nodes/status]
        scope: "*"
  matchConditions:
    - name: is-kubelet
      expression: '"system:nodes" in request.userInfo.groups'
  variables:
    - name: before
      expression: 'oldObject == null ? {} : oldObject.metadata.?annotations.orValue({})'
    - name: after
      expression: object.metadata.?annotations.orValue({})
  validations:
    - expression: >-
        variables.after.all(key, !key.startsWith("heddle.dev/") || variables.before[?key].orValue("") == variables.after[key]) &&
        variables.before.all(key, !key.startsWith("heddle.dev/") || key in variables.after)
      message: kubelet cannot change the annotations heddle.dev/*; give a daemon outside a pod its own account
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: heddle-annotations
spec:
  policyName: heddle-annotations
  validationActions: [Deny]

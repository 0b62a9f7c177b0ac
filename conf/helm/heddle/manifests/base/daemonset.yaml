# Generated from conf/kubernetes/base/daemonset.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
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

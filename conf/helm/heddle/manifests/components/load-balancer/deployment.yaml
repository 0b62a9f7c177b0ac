# Generated from conf/kubernetes/components/load-balancer/deployment.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: heddle-controller
  namespace: heddle
  labels:
    app.kubernetes.io/name: heddle-controller
spec:
  # Assigned addresses work without a controller. A second replica shortens the time in which no new ones are assigned.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: heddle-controller
  # A node has the port for only one pod.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: heddle-controller
    spec:
      serviceAccountName: heddle-controller
      # A Service named heddle-metrics would set HEDDLE_METRICS_PORT, which overrides a key.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      priorityClassName: system-cluster-critical
      # With "api_servers", it needs neither the pod network nor a proxy for Services.
      hostNetwork: true
      dnsPolicy: Default
      terminationGracePeriodSeconds: 5
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
        - {key: node.kubernetes.io/network-unavailable, operator: Exists, effect: NoSchedule}
        # The default is five minutes.
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      containers:
        - name: controller
          image: localhost/heddle:0.8.0
          imagePullPolicy: IfNotPresent
          args: [controller, "--http=127.0.0.1:7953"]
          env:
            - name: HEDDLE_NODE_NAME
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: spec.nodeName
          # Makes the scheduler put the replicas on different nodes.
          ports:
            - {name: health, containerPort: 7953, hostPort: 7953, protocol: TCP}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: health, path: /healthz}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # It can read the Lease, as the leader or not.
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: health, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/heddle, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: heddle

# A three-node cluster. docs/operations/containers.md explains how to create the Secret `starling` and how to scale.
apiVersion: v1
kind: ConfigMap
metadata:
  name: starling
data:
  node.toml: |
    data = "/var/lib/starling/data"
    # [::] serves IPv4 too. On a kernel without IPv6, use 0.0.0.0.
    listen = "[::]:7400"
    seeds = ["starling-0.starling-nodes:7400", "starling-1.starling-nodes:7400", "starling-2.starling-nodes:7400"]
    found = 3
    ca = "/etc/starling/ca.pem"

    [http]
    listen_tls = "[::]:7443"
    tokens = "/etc/starling/tokens"

    [log]
    format = "json"
---
# Headless Service: DNS names that nodes, the command line and the client library use as seeds.
apiVersion: v1
kind: Service
metadata:
  name: starling-nodes
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others, so the names must resolve before then.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: starling }
  ports:
    - { name: quic, port: 7400, protocol: UDP }
---
# Routes HTTP clients to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: starling
spec:
  selector: { app.kubernetes.io/name: starling }
  ports:
    - { name: https, port: 443, targetPort: https }
    - { name: http3, port: 7400, protocol: UDP }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: starling
spec:
  serviceName: starling-nodes
  replicas: 3
  # OrderedReady would deadlock: it starts the second pod only when the first is ready, which needs a majority.
  # Under Parallel, a rollout may ignore minReadySeconds and unhealthy pods, so the preStop hook paces it instead.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: starling }
  template:
    metadata:
      labels: { app.kubernetes.io/name: starling }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "7480" }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The preStop hook's --wait, plus time to shut down.
      terminationGracePeriodSeconds: 3660
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: starling }
      containers:
        - name: starling
          image: starling:latest
          imagePullPolicy: IfNotPresent
          args:
            - node
            - --config=/etc/starling/node.toml
            - --name=$(POD)
            # Not the pod's DNS name: after a restart, caches return the previous pod's address for it.
            - --advertise=[$(POD_IP)]:7400
            # Only probes and metrics. Keys are served only with TLS.
            - --metrics=[::]:7480
            - --cert=/etc/starling/$(POD).pem
            - --key=/etc/starling/$(POD).key
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            # For the preStop hook and `kubectl exec starling-0 -- starling status`.
            - { name: STARLING_CA, value: /etc/starling/ca.pem }
            - { name: STARLING_CERT, value: /etc/starling/$(POD).pem }
            - { name: STARLING_KEY, value: /etc/starling/$(POD).key }
          ports:
            - { name: quic, containerPort: 7400, protocol: UDP }
            - { name: https, containerPort: 7443 }
            - { name: monitoring, containerPort: 7480 }
          readinessProbe:
            httpGet: { path: /ready, port: monitoring }
            periodSeconds: 2
            timeoutSeconds: 2
          # /health responds even while the node replays its log, so no startup probe is needed.
          livenessProbe:
            httpGet: { path: /health, port: monitoring }
            timeoutSeconds: 5
            failureThreshold: 6
            # A hung node must not wait for its preStop hook.
            terminationGracePeriodSeconds: 30
          # Keeps the node running until the others can spare it. --stable also gives the Service time to drop the pod.
          lifecycle:
            preStop:
              exec:
                command: [/usr/local/bin/starling, members, ok-to-stop, --wait=1h, --stable=5s]
          resources:
            requests: { cpu: "1", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/starling }
            # No subPath, so that updates reach the running node.
            - { name: config, mountPath: /etc/starling, readOnly: true }
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: starling }
              - secret: { name: starling }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
---
# Any two nodes share some keys, which lose their quorum if both nodes are down.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: starling
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: starling }

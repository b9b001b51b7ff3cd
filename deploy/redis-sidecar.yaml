# An application that uses the cluster of kubernetes.yaml through a Redis client. Replace the `app` container with
# your own. docs/operations/containers.md explains how to create the Secret `shop-starling`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 2
  selector:
    matchLabels: { app.kubernetes.io/name: shop }
  template:
    metadata:
      labels: { app.kubernetes.io/name: shop }
    spec:
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: app
          image: shop:latest
          env:
            - { name: REDIS_URL, value: "redis://127.0.0.1:6379" }
      # An init container that always restarts is a sidecar: it starts before the application and stops after it.
      initContainers:
        - name: gateway
          restartPolicy: Always
          image: starling:latest
          imagePullPolicy: IfNotPresent
          # Only the containers of this pod can reach its loopback address, so it needs no password. Do not combine
          # --no-auth with hostNetwork.
          args: [gateway, --prefix=shop/, --no-auth, --wait, "--metrics=[::]:7481", --log-format=json]
          ports:
            - { name: metrics, containerPort: 7481 }
          env:
            - { name: STARLING_CONNECT, value: "starling-nodes:7400" }
            - { name: STARLING_CA, value: /etc/starling/ca.pem }
            - { name: STARLING_CERT, value: /etc/starling/shop.pem }
            - { name: STARLING_KEY, value: /etc/starling/shop.key }
          # Delays the application until the gateway has reached the cluster.
          startupProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 60
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            # No subPath, so that a renewed certificate reaches the running gateway.
            - { name: starling, mountPath: /etc/starling, readOnly: true }
            # FLUSHDB keeps a long list of keys here.
            - { name: starling-tmp, mountPath: /tmp }
      volumes:
        - { name: starling-tmp, emptyDir: {} }
        - name: starling
          secret: { secretName: shop-starling, defaultMode: 0440 }

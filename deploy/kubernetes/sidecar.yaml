# redlock-proxy as a sidecar. The application connects over a Unix socket that only its pod can reach, so no password is
# needed. If the primaries have one, give the socket the mode 0660 and the pod an fsGroup: the proxy lends no credential
# to a socket that is open to all users. Copy the part between the two marks, and the application's volumeMounts.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: application
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: application}
  template:
    metadata:
      labels: {app.kubernetes.io/name: application}
    spec:
      # ---- from here
      initContainers:
        # A native sidecar (Kubernetes 1.29 or later) starts before the application and stops after it, so the
        # application can still release its locks.
        - name: redlock-proxy
          image: redlock-proxy:0.11.0
          restartPolicy: Always
          args:
            # Open to every user in this pod. For a client without Unix sockets, use --listen=127.0.0.1:6379
            - --set=listen=[{"address":"unix:/run/redlock-proxy/proxy.sock","mode":"0666"}]
            - --primary=lock-1.example:6379
            - --primary=lock-2.example:6379
            - --primary=lock-3.example:6379
            - --set=admin.listen=0.0.0.0:9379
          env:
            # One thread for each requested core, rounded up. The default follows the node's cores.
            - name: REDLOCK_PROXY_WORKER_THREADS
              valueFrom: {resourceFieldRef: {resource: requests.cpu}}
          ports:
            - {name: redlock-admin, containerPort: 9379}
          # The application starts when locks can be taken. A new set of primaries may wait for as long as a day, and a
          # restart would not help, so this probe never gives up.
          startupProbe:
            httpGet: {path: /ready, port: redlock-admin}
            periodSeconds: 1
            failureThreshold: 2147483647
          livenessProbe:
            httpGet: {path: /live, port: redlock-admin}
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: redlock-proxy, mountPath: /run/redlock-proxy}
      volumes:
        - {name: redlock-proxy, emptyDir: {}}
      # ---- to here
      containers:
        - name: application
          image: application:latest
          env:
            - {name: REDIS_URL, value: "unix:///run/redlock-proxy/proxy.sock"}
          volumeMounts:
            - {name: redlock-proxy, mountPath: /run/redlock-proxy}

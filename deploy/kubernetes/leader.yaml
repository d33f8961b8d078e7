# An application with one active pod and one standby. Its image needs `redlock-proxy`: the archive's static binary, or
# on Debian 13:
#   COPY --from=redlock-proxy:0.11.0 /usr/local/bin/redlock-proxy /usr/local/bin/
apiVersion: apps/v1
kind: Deployment
metadata:
  name: leader
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: leader}
  # A new pod becomes a standby before an old one is stopped.
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {app.kubernetes.io/name: leader}
    spec:
      # Longer than the application's shutdown. The lock is then released, and the standby starts immediately.
      terminationGracePeriodSeconds: 60
      containers:
        - name: application
          image: application:latest
          command:
            - redlock-proxy
            - run
            - --wait=365d
            - --fence
            - --waiting-file=/run/leader/waiting
            - leader
            - --
            - /app/server
          env:
            # The Helm chart's default Service and Secret. The password must need no escapes in a URL.
            - name: PROXY_PASSWORD
              valueFrom:
                secretKeyRef: {name: redlock-proxy, key: password}
            - {name: REDLOCK_PROXY_URL, value: "redis://:$(PROXY_PASSWORD)@redlock-proxy:6379"}
          # Both the leader and a standby are ready. Otherwise a new pod would never become ready, and Kubernetes would
          # never stop the old pod that holds the lock.
          readinessProbe:
            exec:
              command: [sh, -c, "test -e /run/leader/waiting || wget -qO /dev/null http://127.0.0.1:8080/health"]
            periodSeconds: 5
          livenessProbe:
            exec:
              command: [sh, -c, "test -e /run/leader/waiting || wget -qO /dev/null http://127.0.0.1:8080/health"]
            periodSeconds: 5
            # Longer than the application's startup once it has the lock.
            failureThreshold: 12
          volumeMounts:
            - {name: leader, mountPath: /run/leader}
      volumes:
        - name: leader
          emptyDir: {}

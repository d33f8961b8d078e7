{{- $name := include "redlock-proxy.name" . }}
{{- $selector := include "redlock-proxy.selector" (list . "proxy") }}
{{- $config := include "redlock-proxy.config" . }}
{{- $secrets := include "redlock-proxy.secrets" . | fromJsonArray }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
data:
  redlock-proxy.yaml: | {{- $config | nindent 4 }}
  cli: |
    #!/bin/sh
    # Runs a subcommand of redlock-proxy against this pod's proxy.
    {{- with .Values.auth.secretName }}
    # Every byte of the password is percent-encoded, so that it may contain any character.
    password=$(head -n 1 /run/secrets/{{ . }}/{{ $.Values.auth.secretKey }} | tr -d '\r\n' | od -An -v -tx1 | tr -d '\n' | tr ' ' %)
    {{- end }}
    REDLOCK_PROXY_URL=redis://${password:+:$password@}127.0.0.1:6378 exec redlock-proxy "$@"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{ $selector }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {{ $selector }}
      # The checksum restarts the proxies when their configuration changes.
      annotations: {{- merge (dict "checksum/config" (sha256sum $config)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      # Kubernetes would set REDLOCK_PROXY_PORT and others for the Services, which look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The preStop delay, shutdown_grace_ms, and a margin.
      terminationGracePeriodSeconds: {{ add 10 (div (.Values.config.shutdown_grace_ms | default 10000 | int64) 1000) }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $selector }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # The group may read the Secrets.
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: redlock-proxy
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [--config, /etc/redlock-proxy/redlock-proxy.yaml]
          env: {{ toJson .Values.env }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: admin, containerPort: 9379}
          # Never /ready: a restart does not help a proxy that waits for its primaries.
          livenessProbe:
            httpGet: {path: /live, port: admin}
          # A proxy that cannot grant locks gets no clients, unless it also relays ordinary commands, or holders need it
          # after a data loss. It must return quickly after an outage, while their validity lasts.
          readinessProbe:
            httpGet: {path: {{ if .Values.config.upstream }}/live{{ else }}/ready{{ end }}, port: admin}
            periodSeconds: 1
            failureThreshold: 15
          lifecycle:
            preStop:
              # Clients keep arriving until every node has learned that this pod is terminating.
              exec: {command: [sleep, "5"]}
          resources: {{ toJson .Values.resources }}
          securityContext: {{- include "redlock-proxy.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/redlock-proxy, readOnly: true}
            {{- range $index, $secret := $secrets }}
            - {name: secret-{{ $index }}, mountPath: /run/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}, defaultMode: 0555}
        {{- range $index, $secret := $secrets }}
        - name: secret-{{ $index }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ $selector }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# The admin port has no password, so it is not part of the Service that may be a load balancer.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-admin
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
spec:
  clusterIP: None
  selector: {{ $selector }}
  ports:
    - {name: admin, port: 9379, targetPort: admin}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $selector }}

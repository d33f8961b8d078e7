{{- $name := include "redlock-proxy.name" . }}
{{- $selector := include "redlock-proxy.selector" (list . "proxy") }}
{{- $config := include "redlock-proxy.config" . }}
{{- $secrets := include "redlock-proxy.secrets" . | fromJsonArray }}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromJson $selector)) }}
{{- $antiAffinity := dict "preferredDuringSchedulingIgnoredDuringExecution" (dict "weight" 100 "podAffinityTerm" $apart) }}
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
    {{- $user := include "redlock-proxy.cliUser" . | fromJson }}
    # Every byte is percent-encoded, so that any character is allowed.
    encode() { head -n 1 | tr -d '\r\n' | od -An -v -tx1 | tr -d '\n' | tr ' ' %; }
    user=$(printf %s {{ include "redlock-proxy.shellQuote" ($user.name | default "") }} | encode)
    {{- if $user.password_file }}
    password=$(encode <{{ include "redlock-proxy.shellQuote" $user.password_file }})
    {{- else if regexMatch "^\\$\\{\\w+\\}$" (toString $user.password) }}
    password=$(printf %s "{{ $user.password }}" | encode)
    {{- else }}
    password=$(printf %s {{ include "redlock-proxy.shellQuote" ($user.password | default "") }} | encode)
    {{- end }}
    REDLOCK_PROXY_URL=redis://${password:+$user:$password@}127.0.0.1:6378 exec redlock-proxy "$@"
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
      labels: {{ merge (fromJson $selector) .Values.podLabels .Values.commonLabels | toJson }}
      # The checksum restarts the proxies when their configuration changes.
      annotations: {{- merge (dict "checksum/config" (sha256sum $config)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "redlock-proxy.pod" (list . .Values $antiAffinity) | nindent 6 }}
      # The preStop delay, shutdown_grace_ms, and a margin.
      terminationGracePeriodSeconds: {{ add 10 (div (.Values.config.shutdown_grace_ms | default 10000 | int64) 1000) }}
      containers:
        - name: redlock-proxy
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [--config, /etc/redlock-proxy/redlock-proxy.yaml]
          env: {{ toJson .Values.env }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: admin, containerPort: 9379}
          # Never /ready: a restart does not help a proxy that waits for its primaries.
          livenessProbe:
            httpGet: {path: /live, port: admin}
          # A proxy that cannot grant locks gets no clients, unless ordinary commands or, after a data loss, holders need
          # it. It must leave and return quickly, while their validity lasts.
          readinessProbe:
            exec:
              command:
                - bash
                - -c
                - | {{- .Files.Get "files/serves.bash" | trim | nindent 18 }}
                - serves
                - {{ $name }}-admin.{{ .Release.Namespace }}.svc
                - {{ if .Values.config.upstream }}relays{{ else }}locks{{ end }}
            timeoutSeconds: 5
            periodSeconds: 1
            failureThreshold: 2
          lifecycle:
            preStop:
              # Clients keep arriving until every node has learned that this pod is terminating.
              exec: {command: [sleep, "5"]}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            - {name: config, mountPath: /etc/redlock-proxy, readOnly: true}
            {{- range $index, $secret := $secrets }}
            - {name: secret-{{ $index }}, mountPath: /run/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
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
# The metrics have no password, so the admin port is not part of the Service that may be a load balancer.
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
  {{- include "redlock-proxy.budget" . | nindent 2 }}
  selector:
    matchLabels: {{ $selector }}

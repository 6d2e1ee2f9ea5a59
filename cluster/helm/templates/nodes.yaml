{{- $secret := .Values.secret | default .Release.Name -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tidemill.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ len .Values.nodeIds }}
  ordinals: {start: 1}
  # A new cluster exists once all nodes run. An upgrade still restarts one node after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "tidemill.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tidemill.labels" . | nindent 8 }}
      annotations:
        # Restarts the nodes after a change of their configuration.
        checksum/config: {{ include (print $.Template.BasePath "/config.yaml") . | sha256sum }}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would add variables that begin with TIDEMILL_, like those of the configuration.
      enableServiceLinks: false
      # The setting is missing after `helm upgrade --reuse-values` from an older chart.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 60 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7450
        runAsGroup: 7450
        fsGroup: 7450
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.separateMachines }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "tidemill.selector" . | nindent 18 }}
      {{- end }}
      containers:
        - name: tidemill
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          args: [server]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: TIDEMILL_CONFIG, value: /etc/tidemill/config/$(POD_NAME).toml}
            # Not in the ConfigMap: during an upgrade, pods of an older chart read the new one, and lack this file.
            - {name: TIDEMILL_TLS_KEY, value: /etc/tidemill/key.pem}
            # For `kubectl exec`: the command line needs no settings while the Secret has the token.
            - {name: TIDEMILL_ENDPOINT, value: "localhost:7450"}
            - {name: TIDEMILL_CA, value: /etc/tidemill/secret/ca.pem}
            - {name: TIDEMILL_TOKEN_FILE, value: /etc/tidemill/secret/first-admin-token}
            {{- with .Values.environment }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7450}
            - {name: http, containerPort: 7480}
            - {name: peer, containerPort: 7470}
          # A node with much data needs time to open it.
          startupProbe:
            httpGet: {path: /live, port: http, scheme: HTTPS}
            periodSeconds: 5
            failureThreshold: 240
          livenessProbe:
            httpGet: {path: /live, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tidemill}
            - {name: config, mountPath: /etc/tidemill/config, readOnly: true}
            - {name: shared, mountPath: /etc/tidemill/secret, readOnly: true}
            # Only the key of this node. Kubernetes does not update such a mount, but a renewal keeps the key.
            - {name: keys, mountPath: /etc/tidemill/key.pem, subPathExpr: $(POD_NAME).pem, readOnly: true}
            {{- if .Values.storage.codeSize }}
            - {name: code, mountPath: /var/lib/tidemill/python}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ .Release.Name }}}
        # The files that every node may read. Kubernetes updates them in running pods.
        - name: shared
          projected:
            defaultMode: 0440
            sources:
              {{- $required := list "ca.pem" "secrets.key" }}
              {{- range .Values.nodeIds }}
              {{- $required = append $required (printf "node-%d.pem" (int64 .)) }}
              {{- end }}
              - secret:
                  name: {{ $secret }}
                  items:
                    {{- range $required }}
                    - {key: {{ . }}, path: {{ . }}}
                    {{- end }}
              # The token, which only the first start needs, and further files that the settings name.
              {{- $optional := list "first-admin-token" }}
              {{- $settings := printf "%s %s" (toString .Values.config) (toJson .Values.environment) }}
              {{- range regexFindAll `/etc/tidemill/secret/\.?[-\w][-.\w]*` $settings -1 }}
              {{- if not (or (has (base .) $required) (regexMatch `^node-\d+-key\.pem$` (base .))) }}
              {{- $optional = append $optional (base .) }}
              {{- end }}
              {{- end }}
              - secret:
                  name: {{ $secret }}
                  optional: true
                  items:
                    {{- range uniq $optional }}
                    - {key: {{ quote . }}, path: {{ quote . }}}
                    {{- end }}
        # All pods have the same volumes, so this one has every key. Never mount the whole of it.
        - name: keys
          secret:
            secretName: {{ $secret }}
            defaultMode: 0440
            items:
              {{- range $index, $id := .Values.nodeIds }}
              - {key: node-{{ int64 $id }}-key.pem, path: {{ $.Release.Name }}-{{ add1 $index }}.pem}
              {{- end }}
        {{- if .Values.storage.codeSize }}
        # Not in volumeClaimTemplates, which no upgrade can change. The node needs nothing from an earlier volume.
        - name: code
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                {{- with .Values.storage.className }}
                storageClassName: {{ . }}
                {{- end }}
                resources:
                  requests:
                    storage: {{ .Values.storage.codeSize }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
---
# Maintenance of machines stops only one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tidemill.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tidemill.selector" . | nindent 6 }}

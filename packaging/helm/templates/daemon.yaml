# Unlike a Deployment, a StatefulSet starts the next pod only when the previous one is gone.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "distrilock.labels" . | nindent 4 }}
spec:
  replicas: 1
  # By default, an upgrade never replaces a pod that is not ready, such as a drained one
  # (https://github.com/kubernetes/kubernetes/issues/67250).
  podManagementPolicy: Parallel
  serviceName: {{ .Release.Name | quote }}
  selector:
    matchLabels: {{- include "distrilock.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "distrilock.labels" . | nindent 8 }}
      annotations:
        # The daemon reads its rules when it starts.
        checksum/access: {{ sha256sum .Values.access | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # A daemon that stops waits for its holders, for --lock-delay (45 s) at most.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 40800
        runAsGroup: 40800
        fsGroup: 40800
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- range $key := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
      {{- with index $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: distrilockd
          {{- $repository := required "set image.repository to where you have copied the image" .Values.image.repository }}
          image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          args:
            - --tls=:40802
            - --ws=:40801
            - --access=/etc/distrilock/rules/access.toml
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: tls, containerPort: 40802}
            - {name: http, containerPort: 40801}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {{ toJson .Values.resources }}
          # A restart ends all locks, so only two minutes without an answer justify one.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: {{ .Values.readinessPath | default "/readyz" }}, port: http}
            timeoutSeconds: 10
            # After `kubectl delete --force`, this daemon can start before the previous one is
            # killed. One of release 0.4 lists no names to wait for; its holders stop within 30 s.
            initialDelaySeconds: 30
          volumeMounts:
            - {name: locks, mountPath: /var/lib/distrilock}
            - {name: socket, mountPath: /run/distrilock}
            - {name: tls, mountPath: /etc/distrilock/tls, readOnly: true}
            - {name: rules, mountPath: /etc/distrilock/rules, readOnly: true}
      volumes:
        - name: locks
          persistentVolumeClaim:
            claimName: {{ .Release.Name }}-directory
        - name: socket
          emptyDir: {}
        - name: tls
          secret:
            secretName: {{ .Values.tlsSecret | default (printf "%s-tls" .Release.Name) | quote }}
            defaultMode: 288 # 0440
        - name: rules
          configMap:
            name: {{ .Release.Name }}-access

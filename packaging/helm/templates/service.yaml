apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "distrilock.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "distrilock.selector" . | nindent 4 }}
    # Only the first pod: a daemon of release 0.4 grants the locks of a killed peer at once, and
    # `drain` acts on one daemon.
    statefulset.kubernetes.io/pod-name: {{ .Release.Name }}-0
  ports:
    - {name: tls, port: 40802}

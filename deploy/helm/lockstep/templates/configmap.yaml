apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "lockstep.name" . }}
  {{- include "lockstep.metadata" . | nindent 2 }}
data:
  lockstep.yaml: |
    {{- include "lockstep.config" . | nindent 4 }}

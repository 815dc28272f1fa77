{{- if not .Values.admin.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "lockstep.adminSecret" . }}
  {{- include "lockstep.metadata" . | nindent 2 }}
data:
  {{- $old := lookup "v1" "Secret" .Release.Namespace (include "lockstep.adminSecret" .) }}
  {{- range list "token" "read-token" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 40 | b64enc) $old | quote }}
  {{- end }}
{{- end }}

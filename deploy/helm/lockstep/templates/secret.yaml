{{- if not .Values.admin.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "lockstep.adminSecret" . }}
  {{- include "lockstep.metadata" . | nindent 2 }}
data:
  {{- $old := lookup "v1" "Secret" .Release.Namespace (include "lockstep.adminSecret" .) }}
  token: {{ dig "data" "token" (randAlphaNum 40 | b64enc) $old | quote }}
{{- end }}

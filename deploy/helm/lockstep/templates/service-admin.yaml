apiVersion: v1
kind: Service
metadata:
  name: {{ include "lockstep.name" . }}-admin
  {{- include "lockstep.metadata" . | nindent 2 }}
    app.kubernetes.io/component: admin
spec:
  clusterIP: None
  publishNotReadyAddresses: true # an instance that is not ready can still say why
  selector:
    {{- include "lockstep.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: {{ .Values.admin.port }}, targetPort: admin, appProtocol: http}

{{- if .Values.admissionPolicy }}
{{- /* These two objects belong to no namespace. */}}
{{- $name := printf "balsa-%s" .Release.Namespace }}
# kubectl would restart all nodes at once, and report success for a held node that it has skipped.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: {{ $name }} }
spec:
  matchConstraints:
    namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} } }
    objectSelector: { matchLabels: { {{ include "balsa.nodeLabel" . }} } }
    resourceRules:
      - { apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [UPDATE] }
  validations:
    - expression: >-
        object.spec.template == oldObject.spec.template ||
        object.metadata.?annotations[?'balsa/values'] != oldObject.metadata.?annotations[?'balsa/values']
      reason: Forbidden
      message: >-
        only helm upgrade may change or restart Balsa's nodes, because it stops one at a time.
        To restart them all, change podAnnotations in your values file, and run helm upgrade.
        To restart one, delete its pod while balsa status is healthy
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: {{ $name }} }
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}

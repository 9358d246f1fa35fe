{{- /*
The public address, as objects of Traefik. A plain Ingress could neither match methods and ids in paths, nor limit an
address. files/page-requests.txt has the methods and the path of each request that pages make, as regular expressions.
*/ -}}
{{- $values := .Values.ingress | default dict -}}
{{- if $values.enabled }}
{{- $name := include "docent.fullname" . }}
{{- $clientAddress := dict "ipStrategy" (dict "depth" (int $values.proxyCount) "ipv6Subnet" 64) }}
{{- $middlewares := list
  (list "request-rate" "rateLimit" (dict "average" 20 "burst" 100 "sourceCriterion" $clientAddress))
  (list "open-requests" "inFlightReq" (dict "amount" 100 "sourceCriterion" $clientAddress))
  (list "body-size" "buffering" (dict "maxRequestBodyBytes" 1048576))
  (list "retry" "retry" (dict "attempts" 2))
}}
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.labels" . | nindent 4 }}
  {{- with $values.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  entryPoints: [{{ $values.entryPoint | default "websecure" | quote }}]
  tls:
    secretName: {{ quote $values.tlsSecretName }}
  routes:
    # All requests share one route, because Traefik keeps the counts of a limit for each route.
    - kind: Rule
      match: >-
        Host(`{{ $values.host }}`) && (
        {{- range $index, $line := .Files.Get "files/page-requests.txt" | trim | splitList "\n" }}
        {{- $words := splitList " " $line }}
        {{ if $index }}|| {{ end }}(Method(`{{ first $words | replace "|" "`) || Method(`" }}`)) && PathRegexp(`^{{ last $words }}$`)
        {{- end }}
        )
      middlewares:
        {{- range $middlewares }}
        - name: {{ $name }}-{{ first . }}
        {{- end }}
      services:
        - name: {{ $name }}
          port: {{ .Values.service.port }}
          scheme: https
          serversTransport: {{ $name }}
---
apiVersion: traefik.io/v1alpha1
kind: ServersTransport
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.labels" . | nindent 4 }}
spec:
  serverName: {{ .Values.tls.serverName | default (include "docent.serviceHost" .) | quote }}
  {{- with $values.caSecretName }}
  rootCAs:
    - secret: {{ quote . }}
  {{- end }}
  forwardingTimeouts:
    dialTimeout: 1s
    # This exceeds a write's deadline, so that an election fails no request.
    responseHeaderTimeout: 12s
    # These close the HTTP/2 connections to a machine that has died silently.
    readIdleTimeout: 2s
    pingTimeout: 3s
{{- range $middlewares }}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata:
  name: {{ $name }}-{{ first . }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "docent.labels" $ | nindent 4 }}
spec:
  {{ index . 1 }}: {{- toYaml (last .) | nindent 4 }}
{{- end }}
{{- end }}

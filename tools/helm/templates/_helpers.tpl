{{/* The switches that the other templates branch on. */}}
{{- define "kubevip.switches" -}}
vip: {{ not (empty .Values.vip) }}
otherInstaller: {{ and (not (empty .Values.vip)) (ne .Values.installer "kubeadm") }}
pools: {{ not (empty .Values.pools) }}
existingPools: {{ and (not (empty .Values.existingPools)) (empty .Values.pools) }}
metallb: {{ not (empty .Values.metallb) }}
bgp: {{ not (empty .Values.bgp) }}
bgpSecret: {{ not (empty (.Values.bgp).secret) }}
cloud: {{ not (empty (.Values.cloud).provider) }}
cloudSecret: {{ not (empty (.Values.cloud).secret) }}
metrics: {{ not (empty .Values.metrics) }}
interface: {{ ne (.Values.interface | default "auto") "auto" }}
lastResort: {{ not (empty .Values.lastResort) }}
spread: {{ kindIs "bool" .Values.spread | ternary .Values.spread (and (not (empty .Values.metallb)) (empty .Values.vip) (empty .Values.bgp)) }}
allPorts: {{ and (eq (toString .Values.onlyServicePorts) "false") (empty .Values.metallb) }}
kubeSystem: {{ eq .Release.Namespace "kube-system" }}
{{- end }}

{{- define "kubevip.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Without a value it is Kubernetes' own default. */}}
{{- define "kubevip.pullPolicy" -}}
{{ .Values.image.pullPolicy | default (regexMatch "^latest(@|$)" (.Values.image.tag | default "") | ternary "Always" "IfNotPresent") }}
{{- end }}

{{- define "kubevip.metallb" -}}
{{ kindIs "string" .Values.metallb | ternary .Values.metallb "metallb-system" }}
{{- end }}

{{/* The value `config`, as JSON. The timing `quick` gets the name that an image of 0.7.0 knows too. */}}
{{- define "kubevip.config" -}}
{{- $config := deepCopy (.Values.config | default dict) }}
{{- $raft := ($config.elections).raft | default dict }}
{{- if eq (toString $raft.timing) "quick" }}{{ $_ := set $raft "timing" "default" }}{{ end }}
{{- toJson $config }}
{{- end }}

{{/* The section of the announcer, as JSON. */}}
{{- define "kubevip.bgp" -}}
{{- $section := omit (deepCopy .Values.bgp) "secret" }}
{{- if .Values.bgp.secret }}
{{- range $section.peers }}{{ $_ := set . "passwordFile" "@PASSWORD_FILE@" }}{{ end }}
{{- end }}
{{- toJson $section }}
{{- end }}

{{/* The section of the announcer for a cloud, as JSON. */}}
{{- define "kubevip.cloud" -}}
{{- $section := dict "type" .Values.cloud.provider }}
{{- with .Values.cloud.region }}{{ $_ := set $section "region" . }}{{ end }}
{{- if eq .Values.cloud.provider "hetzner" }}
{{- $_ := set $section "tokenFile" "@CREDENTIALS_DIRECTORY@/token" }}
{{- else if .Values.cloud.secret }}
{{- $_ := set $section "credentialsFile" "@CREDENTIALS_DIRECTORY@/credentials" }}
{{- end }}
{{- toJson $section }}
{{- end }}

{{/* The data of the ConfigMap of pools, as JSON. */}}
{{- define "kubevip.pools" -}}
{{- $data := dict }}
{{- range $namespace, $addresses := .Values.pools }}
{{- $isRange := contains "-" $addresses }}
{{- if and $isRange $.Values.pools.global (not (contains "-" $.Values.pools.global)) }}
{{- fail (printf "pools.%s: write it as networks, or pools.global as a range; a global network hides every range" $namespace) }}
{{- end }}
{{- $_ := set $data (printf "%s-%s" (ternary "range" "cidr" $isRange) $namespace) $addresses }}
{{- end }}
{{- toJson $data }}
{{- end }}

{{/* Takes the chart's affinity and the user's, and gives one that requires both, as JSON. A node has to match only one
term, so each of the user's terms is combined with each of the chart's. */}}
{{- define "kubevip.affinity" -}}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $terms := list }}
{{- range $term := ((last .).nodeAffinity | default dict | dig $required "nodeSelectorTerms" nil) | default (list dict) }}
{{- range $own := first $ | dig "nodeAffinity" $required "nodeSelectorTerms" nil }}
{{- $expressions := concat $own.matchExpressions ($term.matchExpressions | default list) }}
{{- $terms = append $terms (set (deepCopy $term) "matchExpressions" $expressions) }}
{{- end }}
{{- end }}
{{- mergeOverwrite (last .) (dict "nodeAffinity" (dict $required (dict "nodeSelectorTerms" $terms))) | toJson }}
{{- end }}

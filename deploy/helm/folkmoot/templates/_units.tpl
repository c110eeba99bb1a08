{{/* The seconds in a duration such as 1h30m. */}}
{{- define "folkmoot.seconds" -}}
{{- $total := 0 }}
{{- range regexFindAll "[0-9]+[hms]" . -1 }}
{{- $total = get (dict "h" 3600 "m" 60 "s" 1) (trunc -1 .) | mul (trimAll "hms" . | atoi) | add $total }}
{{- end }}
{{- $total }}
{{- end }}

{{/* Takes (list NAME QUANTITY). The number that a quantity such as 500m or 1Gi stands for. */}}
{{- define "folkmoot.quantity" -}}
{{- $text := last . | toString | trim }}
{{- $number := regexFind `^\+?(\d+\.?\d*|\.\d+)([eE][-+]?\d+$)?` $text }}
{{- $decimal := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 }}
{{- $scale := get (merge $decimal $binary) (trimPrefix $number $text) }}
{{- if not (and $number $scale) }}
{{- fail (printf "%s (%s) is not a Kubernetes quantity: use a value such as 500m, 2 or 1Gi" (first .) $text) }}
{{- end }}
{{- mulf $number $scale }}
{{- end }}

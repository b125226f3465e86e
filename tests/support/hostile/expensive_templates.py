"""Go templates that would take unbounded time or memory without limits."""

EXPENSIVE_TEMPLATES = [
    "{{range 1000000}}{{range 1000000}}{{end}}{{end}}",
    '{{define "a"}}{{template "a"}}{{end}}{{template "a"}}',
    "{{$x := `x`}}{{range 100}}{{$x = print $x $x}}{{end}}",
    "{{$x := `x`}}{{range 100}}{{$x = html $x $x}}{{end}}",
    '{{printf "%1000000d%1000000d%1000000d" 1 1 1}}',
    '{{printf "%1000000v" (split (printf "%100000d" 1) "")}}',
    "{{join (split (printf `%1000d` 1) ``) (printf `%1000d` 1)}}",
    "{{$x := printf `%100000d` 1}}{{range 3000}}{{$y := upper $x}}{{end}}",
    "{{$x := `" + "%d" * 10000 + "`}}{{range 100}}{{$y := printf $x}}{{end}}",
    "{{pad `x` 999999999 999999999}}",
    "{{range 100000}}{{urlquery `                                        `}}{{end}}",
    "{{" + "(" * 1000 + "1" + ")" * 1000 + "}}",
    "{{if 1}}" * 1000 + "{{end}}" * 1000,
    "{{if 1}}a" + "{{else if 1}}a" * 1000 + "{{end}}",
    "{{print " + "9" * 100000 + "}}",
]

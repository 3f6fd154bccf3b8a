# The part of the description that all add-ons share.
# Sharing images between unoptimised members takes longer than the checks.
flags: [--content=off]
packages:
  debian: [curl, dnsmasq-base]
images:
  client:1:
    files: {/usr/bin/curl: 'debian:usr/bin/curl'}
    # Serves the pod's name on port 8080.
    entrypoint: [sh, -c, 'hostname >/tmp/index.html; httpd -p 8080 -h /tmp; trap exit TERM; sleep inf & wait']
errors:
- '^[EF][0-9]{4} '
- '(?i)(level|lvl|severity)"?[=:] ?"?(err|fatal|crit|panic)'
- '(?-u:\b)(ERROR|ERR|FATAL|FTL|CRITICAL|PANIC|ALERT)(?-u:\b)'
- '^\[[EC] |\[(error|critical)\]'
- '^(Traceback |panic: |fatal error: )'
# Clients log some refusals of the API only as warnings.
- 'is forbidden|[Ff]ailed to (list|watch)'
known:
- pattern: 'changing the election timeout'
  reason: The members share a busy machine.
  log: member
- pattern: 'failed to watch resource;.*error reading a body from connection'
  reason: The killed member served this watch.
  log: member
  phase: after
- pattern: 'dial tcp (10.96.0.1:443|192.168.77.1[123]:6444): connect: connection refused'
  reason: The client reached the killed member.
  phase: after

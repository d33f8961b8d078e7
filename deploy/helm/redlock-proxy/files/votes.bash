# The readiness probe of a primary. It succeeds if at least one proxy replies, and every proxy that replies counts this
# pod's vote. $1 resolves to the ready proxies, and $2 follows the pod's name in the primary's address.
#
# Dragonfly's image has no HTTP client, so bash sends the request. DNS may still list a proxy that has gone.
request='exec 3<>"/dev/tcp/$0/9379" && printf "GET /metrics HTTP/1.0\r\n\r\n" >&3 && cat <&3'
voting="redlock_proxy_primary_state{primary=\"$POD_NAME.$2\",state=\"up\"} 1"
replied=
for proxy in $(getent ahostsv4 "$1" | cut -d ' ' -f 1 | sort -u); do
  metrics=$(timeout 1 bash -c "$request" "$proxy") || continue
  [[ $metrics == *"$voting"* ]] || { echo "the proxy at $proxy does not count this primary's vote"; exit 1; }
  replied=yes
done
[ -n "$replied" ] || { echo "no proxy is ready"; exit 1; }

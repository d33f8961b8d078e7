# The readiness probe of a proxy. It fails promptly only if clients are better off at another proxy. $1 resolves to the
# proxies that get clients. $2 is "relays" if there is an upstream, whose commands must go on without a quorum.
#
# The image has no HTTP client, so bash sends the request. DNS may still list a proxy that has gone.
status() {
  local request='exec 3<>"/dev/tcp/$0/9379" && printf "GET /ready?for=holders HTTP/1.0\r\n\r\n" >&3'
  timeout 1 bash -c "$request"' && read -r _ status _ <&3 && echo "$status"' "$1"
}
# The root file system is read-only.
last_served=/dev/shm/redlock-proxy-served
serves() { echo "$EPOCHSECONDS" >"$last_served"; exit 0; }

own=$(status 127.0.0.1)
[ "$own" != 200 ] || serves

# The proxy is PID 1, and reaps no orphans.
others=$(for proxy in $(timeout 1 getent ahostsv4 "$1" | cut -d ' ' -f 1 | sort -u); do status "$proxy" & done; wait)
[[ $others != *200* ]] || { echo "this proxy cannot serve locks, and another can"; exit 1; }
if [ "$2" = relays ]; then
  [ -z "$own" ] || serves
  [ -z "$others" ] || { echo "this proxy does not answer, and another does"; exit 1; }
fi

# A brief outage must not empty the Service: holders need it as soon as the outage ends.
[ -s "$last_served" ] && ((EPOCHSECONDS - $(<"$last_served") < 15)) && exit 0
echo "no proxy can serve locks"
exit 1

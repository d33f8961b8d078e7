# The readiness probe of a proxy with an upstream. Without a quorum it fails only if another proxy has one, since
# ordinary commands must go on otherwise. $1 resolves to the proxies that get clients.
#
# The image has no HTTP client, so bash sends the request. DNS may still list a proxy that has gone.
status() {
  local request='exec 3<>"/dev/tcp/$0/9379" && printf "GET /ready?for=holders HTTP/1.0\r\n\r\n" >&3'
  timeout 1 bash -c "$request"' && read -r _ status _ <&3 && echo "$status"' "$1"
}
own=$(status 127.0.0.1) || { echo "the proxy does not answer"; exit 1; }
[ "$own" != 200 ] || exit 0
others=$(for proxy in $(timeout 1 getent ahostsv4 "$1" | cut -d ' ' -f 1 | sort -u); do status "$proxy" & done)
[[ $others != *200* ]] || { echo "this proxy cannot serve locks, and another can"; exit 1; }

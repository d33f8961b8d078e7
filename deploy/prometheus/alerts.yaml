# Alert rules for redlock-proxy. They expect a scrape job of this name:
#
#   scrape_configs:
#     - job_name: redlock-proxy
#       static_configs:
#         - targets: ["10.0.0.21:9379", "10.0.0.22:9379"]  # admin.listen of each proxy
#
# docs/monitoring.md has the remedies not given here. `promtool test rules alerts_test.yaml` tests the rules.
groups:
  - name: redlock-proxy
    rules:
      - alert: RedlockProxyDown
        expr: up{job="redlock-proxy"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "redlock-proxy at {{ $labels.instance }} does not respond"

      - alert: RedlockProxyAbsent
        expr: absent(up{job="redlock-proxy"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no redlock-proxy to scrape"

      - alert: RedlockProxyRestartUnsafe
        expr: redlock_proxy_restart_obstacle{cause=~"shared_host|no_access|no_refill|no_sync"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The primaries of {{ $labels.instance }} are not prepared for a restart: {{ $labels.cause }}"
          description: "`redlock-proxy primaries` shows the cause and the remedy."

      - alert: RedlockProxyNoLocks
        expr: redlock_proxy_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No lock can be taken through {{ $labels.instance }}"
          description: "Too few primaries vote. /ready at this address says which do not, and why."

      - alert: RedlockProxyYoungSet
        expr: redlock_proxy_young_seconds > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The longest locks are refused at {{ $labels.instance }} for {{ $value | humanizeDuration }}"
          description: >-
            The primaries are new, or a majority has lost its data. Long locks may have been lost, and shorter
            requests can get them. If none is still held, run `redlock-proxy primaries begin --now`.

      # Longer than a quarantine, which lasts up to max_ttl_ms. Raise `for` if that is over five minutes.
      - alert: RedlockProxyPrimaryDoesNotVote
        expr: redlock_proxy_primary_state{state="up"} == 0
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "Primary {{ $labels.primary }} does not vote at {{ $labels.instance }}"
          description: "Locks work as long as a majority votes. `redlock-proxy primaries` shows the reason."

      - alert: RedlockProxyPrimaryIsNoMember
        expr: redlock_proxy_primary_state{state="outside"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Primary {{ $labels.primary }} is configured at {{ $labels.instance }}, but is not a member"
          description: "It will never vote. Remove it from `primaries`, or run redlock-proxy primaries apply"

      # The state ends with a failback after a few seconds, so it is enough that it was seen once.
      - alert: RedlockProxyPrimaryHasTwoServers
        expr: max_over_time(redlock_proxy_primary_state{state="superseded"}[15m]) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Two servers answer for primary {{ $labels.primary }}; {{ $labels.instance }} reached the older one"
          description: "Locks are safe. Make the address lead to the same server for all proxies, and stop the other."

      - alert: RedlockProxySentinelDown
        expr: rate(redlock_proxy_sentinel_errors_total[2m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A sentinel does not answer {{ $labels.instance }}"
          description: "The proxy's log names it. Repair it before another one fails."

      - alert: RedlockProxyNoQuorum
        expr: |
          rate(redlock_proxy_rlock_noquorum_total[5m]) + rate(redlock_proxy_rmlock_noquorum_total[5m])
            > 0.01 * (rate(redlock_proxy_rlock_granted_total[5m]) + rate(redlock_proxy_rmlock_granted_total[5m])
              + rate(redlock_proxy_rlock_refused_total[5m]) + rate(redlock_proxy_rmlock_refused_total[5m])
              + rate(redlock_proxy_rlock_noquorum_total[5m]) + rate(redlock_proxy_rmlock_noquorum_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of lock attempts through {{ $labels.instance }} fail with NOQUORUM"

      - alert: RedlockProxyBusy
        expr: |
          rate(redlock_proxy_busy_refused_total[5m])
            > 0.01 * (rate(redlock_proxy_rlock_granted_total[5m]) + rate(redlock_proxy_rmlock_granted_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The primaries are overloaded, and {{ $labels.instance }} rejects lock requests"
          description: "Held locks are safe. See docs/troubleshooting.md#busy to find the bottleneck."

      # Within one data centre a lock takes a millisecond or two.
      - alert: RedlockProxySlow
        expr: histogram_quantile(0.99, rate(redlock_proxy_rlock_duration_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 lock latency through {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "A majority of the primaries is overloaded or far away."

      - alert: RedlockProxyRenewalsLate
        expr: increase(redlock_proxy_session_renewals_late_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} renews session locks with less than half of their ttl left"

      - alert: RedlockProxyLocksLost
        expr: increase(redlock_proxy_session_lost_total[10m]) + increase(redlock_proxy_rextend_lost_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} have lost locks that they were still using"

      # docs/adopting.md#warnings explains each counter. Remove `overwritten` if your holders change their value.
      # Remove `cluster_mode` if the upstream is a cluster, and all lock code has a plain client.
      - alert: RedlockProxyAdoptedLocksUnsafe
        expr: |
          increase(redlock_proxy_adopted_overwritten_total[10m]) > 0
            or redlock_proxy_upstream_cluster_mode > 0
        labels: {severity: critical}
        annotations:
          summary: "An adopted lock is less safe than it looks, as {{ $labels.instance }} has found"
          description: "The proxy's log names the cause and the remedy."

      # Lock libraries do not retry an error, so each one may have cost a lock or left one taken.
      - alert: RedlockProxyAdoptedLocksFail
        expr: |
          increase(redlock_proxy_adopted_noquorum_total[10m]) > 0
            or increase(redlock_proxy_adopted_renewals_undecided_total[10m]) > 0
            or increase(redlock_proxy_adopted_refused_total[10m]) > 0
            or increase(redlock_proxy_adopted_writes_failed_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Commands on adopted locks have failed at {{ $labels.instance }}"
          description: "Holders may have lost their locks. The counters in INFO redlock show the cause."

      # The next three rules need `metrics.lock_patterns`. A lock released through another proxy looks expired to
      # the proxy that granted it, and is an unmatched release on the other, so the sums cover all proxies.
      - alert: RedlockProxyLocksExpire
        expr: |
          sum by (pattern) (increase(redlock_proxy_pattern_expired_total[30m]))
            - sum by (pattern) (increase(redlock_proxy_pattern_unmatched_releases_total[30m]))
            > 0.5 + 0.05 * sum by (pattern) (increase(redlock_proxy_pattern_granted_total[30m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the locks that match {{ $labels.pattern }} expire without a release"
          description: "Their holders crash, do not release them, or work for longer than the ttl."

      - alert: RedlockProxyLongWaits
        expr: |
          histogram_quantile(0.5, sum by (pattern, le) (rate(redlock_proxy_pattern_wait_duration_seconds_bucket[10m])))
            > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The median wait for locks that match {{ $labels.pattern }} is {{ $value | humanizeDuration }}"
          description: "The status page shows who holds the locks that clients wait for."

      # Suit the limit to your longest job, and exclude patterns of locks that are meant to stay, such as a leader's.
      - alert: RedlockProxyLongHold
        expr: max by (pattern) (redlock_proxy_pattern_longest_hold_seconds) > 6 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A lock that matches {{ $labels.pattern }} has been held for {{ $value | humanizeDuration }}"
          description: "Its job may hang, while later runs skip. `redlock-proxy locks` shows the holder."

      - alert: RedlockProxyCertificateExpires
        expr: redlock_proxy_certificate_expiring == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.certificate }} at {{ $labels.instance }} expires soon, or has expired"
          description: "Open connections keep working, but new ones will fail. Renew it."

      # A restart increments both counters.
      - alert: RedlockProxyPrimaryForgets
        expr: |
          increase(redlock_proxy_quarantines_total[15m])
            > 0.5 + increase(redlock_proxy_incarnation_changes_total[15m])
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports that a primary lost its locks without a restart"
          description: "It was flushed, has failed over, or its clock was stepped. The proxy's log names it."

      - alert: RedlockProxyReleasesPending
        expr: min_over_time(redlock_proxy_withdrawals_pending[10m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Releases through {{ $labels.instance }} wait for a primary that does not answer"

      - alert: RedlockProxyLimitReached
        expr: |
          increase(redlock_proxy_rejected_connections_total[5m]) + increase(redlock_proxy_errors_limit_total[5m])
            + increase(redlock_proxy_clients_closed_output_limit_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} reach a configured limit"

      - alert: RedlockProxyUpstreamDown
        expr: redlock_proxy_upstream_state{state="down"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The upstream of {{ $labels.instance }} is unreachable: data commands and locks with shadows fail"

      - alert: RedlockProxyUpstreamReadOnly
        expr: redlock_proxy_upstream_state{state="replica"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The upstream of {{ $labels.instance }} rejects writes: it is a replica"

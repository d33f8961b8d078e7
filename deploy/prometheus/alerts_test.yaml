# `promtool test rules alerts_test.yaml`: each alert fires when it should, and none does while all is well.
rule_files: [alerts.yaml]
evaluation_interval: 30s

tests:
  - name: all is well
    interval: 30s
    input_series:
      - {series: 'up{job="redlock-proxy",instance="a"}', values: 1x60}
      - {series: 'redlock_proxy_restart_obstacle{instance="a",cause="refill_off"}', values: 1x60}
      - {series: 'redlock_proxy_ready{instance="a"}', values: 1x60}
      - {series: 'redlock_proxy_pattern_longest_hold_seconds{instance="a",pattern="job:*"}', values: 3600+30x60}
      - {series: 'redlock_proxy_certificate_expiring{instance="a",certificate="p1"}', values: 0x60}
      - {series: 'redlock_proxy_primary_state{instance="a",primary="p1",state="up"}', values: 1x60}
      - {series: 'redlock_proxy_primary_state{instance="a",primary="p1",state="down"}', values: 0x60}
      - {series: 'redlock_proxy_rlock_granted_total{instance="a"}', values: 0+100x60}
      - {series: 'redlock_proxy_rlock_refused_total{instance="a"}', values: 0+100x60}
      - {series: 'redlock_proxy_rlock_noquorum_total{instance="a"}', values: 0+1x60}
      - {series: 'redlock_proxy_rmlock_granted_total{instance="a"}', values: 0x60}
      - {series: 'redlock_proxy_rmlock_refused_total{instance="a"}', values: 0x60}
      - {series: 'redlock_proxy_rmlock_noquorum_total{instance="a"}', values: 0x60}
      # Half of the locks are released through another proxy.
      - {series: 'redlock_proxy_pattern_granted_total{instance="a",pattern="job:*"}', values: 0+100x60}
      - {series: 'redlock_proxy_pattern_expired_total{instance="a",pattern="job:*"}', values: 0+50x60}
      - {series: 'redlock_proxy_pattern_unmatched_releases_total{instance="a",pattern="job:*"}', values: 0x60}
      - {series: 'redlock_proxy_pattern_unmatched_releases_total{instance="b",pattern="job:*"}', values: 0+50x60}
      - series: 'redlock_proxy_pattern_wait_duration_seconds_bucket{instance="a",pattern="job:*",le="10.0"}'
        values: 0+90x60
      - series: 'redlock_proxy_pattern_wait_duration_seconds_bucket{instance="a",pattern="job:*",le="30.0"}'
        values: 0+100x60
      - series: 'redlock_proxy_pattern_wait_duration_seconds_bucket{instance="a",pattern="job:*",le="+Inf"}'
        values: 0+100x60
      # A short burst of overload in the middle.
      - {series: 'redlock_proxy_busy_refused_total{instance="a"}', values: 0x20 90x40}
      - {series: 'redlock_proxy_rlock_duration_seconds_bucket{instance="a",le="0.001"}', values: 0+100x60}
      - {series: 'redlock_proxy_rlock_duration_seconds_bucket{instance="a",le="+Inf"}', values: 0+100x60}
      - {series: 'redlock_proxy_session_lost_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_session_renewals_late_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_rextend_lost_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_adopted_overwritten_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_adopted_noquorum_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_adopted_renewals_undecided_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_adopted_refused_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_adopted_writes_failed_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_upstream_cluster_mode{instance="a"}', values: 0x60}
      # A restart of a sentinel.
      - {series: 'redlock_proxy_sentinel_errors_total{instance="a"}', values: 0x10 30 60 90x48}
      # A restart of a primary in the middle.
      - {series: 'redlock_proxy_quarantines_total{instance="a"}', values: 3x20 4x40}
      - {series: 'redlock_proxy_incarnation_changes_total{instance="a"}', values: 0x20 1x40}
      - {series: 'redlock_proxy_withdrawals_pending{instance="a"}', values: 5 0 7 0 5 0 7 0 5 0 7 0 5 0 7 0}
      - {series: 'redlock_proxy_rejected_connections_total{instance="a"}', values: 9x60}
      - {series: 'redlock_proxy_errors_limit_total{instance="a"}', values: 9x60}
      - {series: 'redlock_proxy_clients_closed_output_limit_total{instance="a"}', values: 9x60}
      - {series: 'redlock_proxy_upstream_state{instance="a",state="up"}', values: 1x60}
      - {series: 'redlock_proxy_upstream_state{instance="a",state="down"}', values: 0x60}
      - {series: 'redlock_proxy_upstream_state{instance="a",state="replica"}', values: 0x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25m, exp_samples: []}

  - name: everything goes wrong
    interval: 30s
    input_series:
      - {series: 'up{job="redlock-proxy",instance="gone"}', values: 0x60}
      - {series: 'redlock_proxy_restart_obstacle{instance="a",cause="no_refill"}', values: 1x60}
      - {series: 'redlock_proxy_ready{instance="a"}', values: 0x60}
      - {series: 'redlock_proxy_pattern_longest_hold_seconds{instance="a",pattern="job:*"}', values: 21000+30x60}
      - {series: 'redlock_proxy_certificate_expiring{instance="a",certificate="p1"}', values: 1x60}
      - {series: 'redlock_proxy_primary_state{instance="a",primary="p1",state="up"}', values: 0x60}
      - {series: 'redlock_proxy_primary_state{instance="a",primary="p1",state="outside"}', values: 1x60}
      - {series: 'redlock_proxy_primary_state{instance="a",primary="p2",state="superseded"}', values: 0x20 1 0x39}
      - {series: 'redlock_proxy_rlock_granted_total{instance="a"}', values: 0+100x60}
      - {series: 'redlock_proxy_rlock_refused_total{instance="a"}', values: 0+0x60}
      - {series: 'redlock_proxy_rlock_noquorum_total{instance="a"}', values: 0+1x60}
      - {series: 'redlock_proxy_rmlock_granted_total{instance="a"}', values: 0x60}
      - {series: 'redlock_proxy_rmlock_refused_total{instance="a"}', values: 0x60}
      - {series: 'redlock_proxy_rmlock_noquorum_total{instance="a"}', values: 0+1x60}
      - {series: 'redlock_proxy_pattern_granted_total{instance="a",pattern="job:*"}', values: 0+100x60}
      - {series: 'redlock_proxy_pattern_expired_total{instance="a",pattern="job:*"}', values: 0+50x60}
      - {series: 'redlock_proxy_pattern_unmatched_releases_total{instance="a",pattern="job:*"}', values: 0+40x60}
      - series: 'redlock_proxy_pattern_wait_duration_seconds_bucket{instance="a",pattern="job:*",le="10.0"}'
        values: 0+10x60
      - series: 'redlock_proxy_pattern_wait_duration_seconds_bucket{instance="a",pattern="job:*",le="30.0"}'
        values: 0+100x60
      - series: 'redlock_proxy_pattern_wait_duration_seconds_bucket{instance="a",pattern="job:*",le="+Inf"}'
        values: 0+100x60
      - {series: 'redlock_proxy_busy_refused_total{instance="a"}', values: 0+50x60}
      - {series: 'redlock_proxy_rlock_duration_seconds_bucket{instance="a",le="0.05"}', values: 0+90x60}
      - {series: 'redlock_proxy_rlock_duration_seconds_bucket{instance="a",le="0.1"}', values: 0+100x60}
      - {series: 'redlock_proxy_rlock_duration_seconds_bucket{instance="a",le="+Inf"}', values: 0+100x60}
      - {series: 'redlock_proxy_session_lost_total{instance="a"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_session_renewals_late_total{instance="a"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_rextend_lost_total{instance="a"}', values: 3x60}
      - {series: 'redlock_proxy_quarantines_total{instance="a"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_incarnation_changes_total{instance="a"}', values: 2x60}
      - {series: 'redlock_proxy_withdrawals_pending{instance="a"}', values: 5x60}
      - {series: 'redlock_proxy_rejected_connections_total{instance="a"}', values: 9x35 10x25}
      - {series: 'redlock_proxy_errors_limit_total{instance="a"}', values: 9x60}
      - {series: 'redlock_proxy_clients_closed_output_limit_total{instance="a"}', values: 9x60}
      - {series: 'redlock_proxy_upstream_state{instance="a",state="down"}', values: 1x60}
      - {series: 'redlock_proxy_upstream_state{instance="b",state="replica"}', values: 1x60}
      - {series: 'redlock_proxy_sentinel_errors_total{instance="a"}', values: 0+30x60}
      # Each of these alone is enough.
      - {series: 'redlock_proxy_adopted_overwritten_total{instance="b"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_adopted_noquorum_total{instance="a"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_adopted_renewals_undecided_total{instance="b"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_adopted_refused_total{instance="c"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_adopted_writes_failed_total{instance="d"}', values: 3x35 4x25}
      - {series: 'redlock_proxy_upstream_cluster_mode{instance="f"}', values: 0x35 1x25}
    alert_rule_test:
      - alertname: RedlockProxySlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The p99 lock latency through a is 95ms"
              description: "A majority of the primaries is overloaded or far away."
    promql_expr_test:
      # No alert yet: a restart must not page the operator.
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30s, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RedlockProxyAdoptedLocksFail"}', value: 4}
          - {labels: '{alertname="RedlockProxyAdoptedLocksUnsafe"}', value: 2}
          - {labels: '{alertname="RedlockProxyBusy"}', value: 1}
          - {labels: '{alertname="RedlockProxyCertificateExpires"}', value: 1}
          - {labels: '{alertname="RedlockProxyDown"}', value: 1}
          - {labels: '{alertname="RedlockProxyLimitReached"}', value: 1}
          - {labels: '{alertname="RedlockProxyLocksExpire"}', value: 1}
          - {labels: '{alertname="RedlockProxyLocksLost"}', value: 1}
          - {labels: '{alertname="RedlockProxyLongHold"}', value: 1}
          - {labels: '{alertname="RedlockProxyLongWaits"}', value: 1}
          - {labels: '{alertname="RedlockProxyNoLocks"}', value: 1}
          - {labels: '{alertname="RedlockProxyNoQuorum"}', value: 1}
          - {labels: '{alertname="RedlockProxyPrimaryDoesNotVote"}', value: 1}
          - {labels: '{alertname="RedlockProxyPrimaryForgets"}', value: 1}
          - {labels: '{alertname="RedlockProxyPrimaryHasTwoServers"}', value: 1}
          - {labels: '{alertname="RedlockProxyPrimaryIsNoMember"}', value: 1}
          - {labels: '{alertname="RedlockProxyReleasesPending"}', value: 1}
          - {labels: '{alertname="RedlockProxyRenewalsLate"}', value: 1}
          - {labels: '{alertname="RedlockProxyRestartUnsafe"}', value: 1}
          - {labels: '{alertname="RedlockProxySentinelDown"}', value: 1}
          - {labels: '{alertname="RedlockProxySlow"}', value: 1}
          - {labels: '{alertname="RedlockProxyUpstreamDown"}', value: 1}
          - {labels: '{alertname="RedlockProxyUpstreamReadOnly"}', value: 1}

  - name: all targets vanish
    interval: 30s
    input_series:
      - {series: 'up{job="redlock-proxy",instance="a"}', values: 1x4 stale}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RedlockProxyAbsent"}', value: 1}]

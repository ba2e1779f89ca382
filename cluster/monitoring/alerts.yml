# Alert rules for Prometheus. Written by `npm run monitoring`; change alerts.ts.
groups:
  - name: balsa
    rules:
      - alert: BalsaNodeDown
        expr: "up{job=\"balsa\"} == 0"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"
          description: "Restart it. The cluster serves while a majority of the nodes runs."

      - alert: BalsaNoLeader
        expr: "balsa_has_leader == 0"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} knows no leader"
          description: "Without a leader there are no writes. Check which nodes run, and the network between them."

      - alert: BalsaNotServing
        expr: "balsa_is_serving == 0"
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} serves no requests"
          description: "`balsa status` shows the reason."

      - alert: BalsaDiskFull
        expr: "balsa_disk_free_bytes < 134217728"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "With less than 64 MiB (--min-free-bytes) the node takes no writes. Free some space."

      - alert: BalsaDiskNearlyFull
        expr: "balsa_disk_free_bytes < balsa_database_bytes + 268435456"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has no space for a second copy of the database"
          description: "Nodes need a second copy while they send or receive the database, and for backups."

      - alert: BalsaNodeBehind
        expr: "balsa_staleness_seconds > 30"
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} is far behind its leader"
          description: "Reads there are old or wait. The node may be overloaded, or receive a copy of the database."

      - alert: BalsaArchiveBehind
        expr: "balsa_archive_lag_seconds > 300"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes of the last {{ $value | humanizeDuration }} are not in the continuous backup"
          description: "The log of {{ $labels.instance }} names the reason. The cluster keeps the log for some time (--archive-hold-bytes)."

      - alert: BalsaArchiveGap
        expr: "delta(balsa_archive_gaps[1h]) > 0"
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Some moments of the last hours cannot be restored from the continuous backup"
          description: "`balsa archive status` shows which. The backup has continued with a new copy."

      - alert: BalsaCertificateExpires
        expr: "balsa_certificate_expires_timestamp_seconds - time() < 1209600"
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A TLS certificate of {{ $labels.instance }} expires within 14 days"
          description: "Renew it with `balsa cert` and copy the files to the node. It needs no restart."

      - alert: BalsaWriterRestarts
        expr: "sum by (job, instance) (increase(balsa_writer_restarts_total{reason!~\"leadership|long_write\"}[10m])) > 3"
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The writer process of {{ $labels.instance }} restarts repeatedly"
          description: "Writes wait meanwhile. The log of the node names the cause, such as a write past its deadline."

      - alert: BalsaCommitSlow
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_commit_seconds_bucket[5m]))) > 0.25"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes take {{ $value | humanizeDuration }} to reach a majority"
          description: "Compare balsa_log_sync_seconds (disks) with balsa_peer_round_trip_seconds (network)."

      - alert: BalsaLogSyncSlow
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_log_sync_seconds_bucket[5m]))) > 0.5"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a write"
          description: "A slow disk delays commits, and can cost a node its leadership."

      - alert: BalsaLeaderChanges
        expr: "increase(balsa_leader_changes_total[1h]) > 5"
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} saw more than five new leaders within an hour"
          description: "Look for slow disks, an overloaded machine or a bad network. Raising --election-ms can help."

      - alert: BalsaClockOffset
        expr: "abs(balsa_clock_offset_seconds) > 0.5"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs by {{ $value | humanizeDuration }}"
          description: "Run NTP on all machines."

      - alert: BalsaDigestMismatch
        expr: "increase(balsa_digest_mismatches_total[1h]) > 0"
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The data of {{ $labels.instance }} differed from the other nodes'"
          description: "The node repairs itself. If this happens again, check its disk and memory."

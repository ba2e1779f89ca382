# Alert rules for Prometheus. Written by `npm run monitoring`; change alerts.ts.
groups:
  - name: balsa
    rules:
      - alert: BalsaNoLeader
        expr: "balsa_problem{code=\"NO_LEADER\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#the-cluster-has-no-leader"

      - alert: BalsaNoSpareVoter
        expr: "balsa_problem{code=\"NO_SPARE_VOTER\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The cluster cannot lose a node (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#the-cluster-cannot-lose-a-node"

      - alert: BalsaTwoClusters
        expr: "balsa_problem{code=\"TWO_CLUSTERS\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Nodes belong to two clusters (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#nodes-belong-to-two-clusters"

      - alert: BalsaNodeUnreachable
        expr: "balsa_problem{code=\"NODE_UNREACHABLE\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A node is not responding (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-node-is-not-responding"

      - alert: BalsaNodeBehind
        expr: "balsa_problem{code=\"NODE_BEHIND\"} > 0"
        for: 2s
        labels: { severity: warning }
        annotations:
          summary: "A node is behind (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-node-is-behind"

      - alert: BalsaNotServing
        expr: "balsa_problem{code=\"NOT_SERVING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A node is not serving (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-node-is-not-serving"

      - alert: BalsaDirectoryMissing
        expr: "balsa_problem{code=\"DIRECTORY_MISSING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A data directory is missing or replaced (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-data-directory-is-missing-or-replaced"

      - alert: BalsaDiskFull
        expr: "balsa_problem{code=\"DISK_FULL\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A disk is full (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-disk-is-full"

      - alert: BalsaDiskStalled
        expr: "balsa_problem{code=\"DISK_STALLED\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Disk writes are stalled (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#disk-writes-are-stalled"

      - alert: BalsaDiskSpaceLow
        expr: "balsa_problem{code=\"DISK_SPACE_LOW\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A disk is low on space (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-disk-is-low-on-space"

      - alert: BalsaWriterBlocked
        expr: "balsa_problem{code=\"WRITER_BLOCKED\"} > 0"
        for: 2s
        labels: { severity: critical }
        annotations:
          summary: "Writes are blocked (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#writes-are-blocked"

      - alert: BalsaArchiveNotOnAllNodes
        expr: "(balsa_raft_term unless balsa_archive_lag_seconds) and on (job) balsa_archive_lag_seconds"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "Only some nodes have an archive (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#only-some-nodes-have-an-archive"

      - alert: BalsaArchiveFailing
        expr: "balsa_problem{code=\"ARCHIVE_FAILING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The archive cannot be written (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#the-archive-cannot-be-written"

      - alert: BalsaArchiveBehind
        expr: "balsa_problem{code=\"ARCHIVE_BEHIND\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The archive is behind (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#the-archive-is-behind"

      - alert: BalsaArchiveCopyFailing
        expr: "balsa_problem{code=\"ARCHIVE_COPY_FAILING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The database is not copied to the archive (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#the-database-is-not-copied-to-the-archive"

      - alert: BalsaArchiveGap
        expr: "balsa_problem{code=\"ARCHIVE_GAP\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The archive has lost objects (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#the-archive-has-lost-objects"

      - alert: BalsaArchiveForked
        expr: "balsa_problem{code=\"ARCHIVE_FORKED\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Two clusters use one archive (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#two-clusters-use-one-archive"

      - alert: BalsaCertificateInvalid
        expr: "balsa_problem{code=\"CERTIFICATE_INVALID\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A certificate is not valid (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-certificate-is-not-valid"

      - alert: BalsaCertificateWrongHost
        expr: "balsa_problem{code=\"CERTIFICATE_WRONG_HOST\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A certificate is for another host (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-certificate-is-for-another-host"

      - alert: BalsaCertificateExpiring
        expr: "balsa_problem{code=\"CERTIFICATE_EXPIRING\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A certificate expires soon (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-certificate-expires-soon"

      - alert: BalsaCertificateNotLoaded
        expr: "balsa_problem{code=\"CERTIFICATE_NOT_LOADED\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A changed certificate was not loaded (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-changed-certificate-was-not-loaded"

      - alert: BalsaClockSkew
        expr: "balsa_problem{code=\"CLOCK_SKEW\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A clock is wrong (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#a-clock-is-wrong"

      - alert: BalsaLogTimeAhead
        expr: "balsa_problem{code=\"LOG_TIME_AHEAD\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "Log time is ahead of the clock (seen at {{ $labels.instance }})"
          description: "`balsa status` shows the facts, and the fix."
          runbook_url: "docs/operating/runbooks.md#log-time-is-ahead-of-the-clock"

      - alert: BalsaNodeDown
        expr: "up{job=\"balsa\"} == 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} is not responding"
          description: "Restart it. The cluster serves while a majority of the nodes runs."
          runbook_url: "docs/operating/runbooks.md#a-node-is-not-responding"

      - alert: BalsaDiskNearlyFull
        expr: "balsa_disk_free_bytes < balsa_database_bytes + 268435456"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has no space for a second copy of the database"
          description: "Nodes need a second copy while they send or receive the database, and for backups."
          runbook_url: "docs/operating/runbooks.md#a-disk-is-full"

      - alert: BalsaArchiveMomentsLost
        expr: "delta(balsa_archive_gaps[1h]) > 0"
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Some moments of the last hours cannot be restored from the continuous backup"
          description: "`balsa archive status` shows which. The backup has continued with a new copy."
          runbook_url: "docs/operating/runbooks.md#the-archive-has-lost-objects"

      - alert: BalsaWriterRestarts
        expr: "sum by (job, instance) (increase(balsa_writer_restarts_total{reason!~\"leadership|long_write\"}[10m])) > 3"
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The writer process of {{ $labels.instance }} restarts repeatedly"
          description: "Writes wait meanwhile. The log of the node names the cause, such as a write past its deadline."
          runbook_url: "docs/operating/runbooks.md#memory-is-running-low"

      - alert: BalsaCommitSlow
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_commit_seconds_bucket[5m]))) > 0.25"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes take {{ $value | humanizeDuration }} to reach a majority"
          description: "Compare balsa_log_sync_seconds (disks) with balsa_peer_round_trip_seconds (network)."
          runbook_url: "docs/operating/runbooks.md#writes-are-slow"

      - alert: BalsaOverloaded
        expr: "rate(balsa_overloaded_total[1m]) > 0"
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} refuses requests because of its limit {{ $labels.limit }}"
          description: "`balsa activity` shows whether one request blocks the others."
          runbook_url: "docs/operating/runbooks.md#requests-fail-with-overloaded"

      - alert: BalsaLogSyncSlow
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_log_sync_seconds_bucket[5m]))) > 0.5"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a write"
          description: "A slow disk delays commits, and can cost a node its leadership."
          runbook_url: "docs/operating/runbooks.md#writes-are-slow"

      - alert: BalsaLeaderChanges
        expr: "increase(balsa_leader_changes_total[1h]) > 5"
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} saw more than five new leaders within an hour"
          description: "Look for slow disks, an overloaded machine or a bad network. Raising --election-ms can help."
          runbook_url: "docs/operating/runbooks.md#writes-are-slow"

      - alert: BalsaDigestMismatch
        expr: "increase(balsa_digest_mismatches_total[1h]) > 0"
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The data of {{ $labels.instance }} differed from the other nodes'"
          description: "The node repairs itself. If this happens again, check its disk and memory."
          runbook_url: "docs/operating/runbooks.md#a-nodes-data-differs"

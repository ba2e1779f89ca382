# Alert rules for Prometheus. Written by `make monitoring`; change alerts.ts.
groups:
  - name: balsa
    rules:
      - alert: BalsaNoLeader
        expr: "balsa_problem{code=\"NO_LEADER\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-cluster-has-no-leader"

      - alert: BalsaNoSpareVoter
        expr: "balsa_problem{code=\"NO_SPARE_VOTER\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The cluster cannot lose a node (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-cluster-cannot-lose-a-node"

      - alert: BalsaTwoClusters
        expr: "balsa_problem{code=\"TWO_CLUSTERS\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Nodes belong to two clusters (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#nodes-belong-to-two-clusters"

      - alert: BalsaUnknownNode
        expr: "balsa_problem{code=\"UNKNOWN_NODE\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A node ignores an unknown node (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-node-ignores-an-unknown-node"

      - alert: BalsaNodeUnreachable
        expr: "balsa_problem{code=\"NODE_UNREACHABLE\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A node is not responding (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-node-is-not-responding"

      - alert: BalsaNodeBehind
        expr: "balsa_problem{code=\"NODE_BEHIND\"} > 0"
        for: 2s
        labels: { severity: warning }
        annotations:
          summary: "A node is behind (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-node-is-behind"

      - alert: BalsaNotServing
        expr: "balsa_problem{code=\"NOT_SERVING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A node is not serving (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-node-is-not-serving"

      - alert: BalsaDatabaseBroken
        expr: "balsa_problem{code=\"DATABASE_BROKEN\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A database is broken on all nodes (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-database-is-broken-on-all-nodes"

      - alert: BalsaDatabaseRepairing
        expr: "balsa_problem{code=\"DATABASE_REPAIRING\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A database is out of service on a node (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-database-is-out-of-service-on-a-node"

      - alert: BalsaDatabaseSetAside
        expr: "balsa_problem{code=\"DATABASE_SET_ASIDE\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A copy of a database was set aside (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-copy-of-a-database-was-set-aside"

      - alert: BalsaDatabaseUnchecked
        expr: "balsa_problem{code=\"DATABASE_UNCHECKED\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A database was not checked (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-database-was-not-checked"

      - alert: BalsaNoChecksums
        expr: "balsa_problem{code=\"NO_CHECKSUMS\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A database lacks page checksums (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-database-lacks-page-checksums"

      - alert: BalsaDirectoryMissing
        expr: "balsa_problem{code=\"DIRECTORY_MISSING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A data directory is missing or replaced (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-data-directory-is-missing-or-replaced"

      - alert: BalsaDiskFull
        expr: "balsa_problem{code=\"DISK_FULL\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A disk is full (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-disk-is-full"

      - alert: BalsaDiskStalled
        expr: "balsa_problem{code=\"DISK_STALLED\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Disk writes are stalled (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#disk-writes-are-stalled"

      - alert: BalsaDiskSpaceLow
        expr: "balsa_problem{code=\"DISK_SPACE_LOW\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A disk is low on space (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-disk-is-low-on-space"

      - alert: BalsaWriterBlocked
        expr: "balsa_problem{code=\"WRITER_BLOCKED\"} > 0"
        for: 2s
        labels: { severity: critical }
        annotations:
          summary: "Writes are blocked (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#writes-are-blocked"

      - alert: BalsaWriterCrashing
        expr: "balsa_problem{code=\"WRITER_CRASHING\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "The writer keeps crashing (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-writer-keeps-crashing"

      - alert: BalsaProceduresNotLoaded
        expr: "balsa_problem{code=\"PROCEDURES_NOT_LOADED\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A node cannot load its procedures (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-node-cannot-load-its-procedures"

      - alert: BalsaProceduresDiffer
        expr: "balsa_procedures_version != on (job) group_left max by (job) (balsa_procedures_version)"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "Nodes have different procedures (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#nodes-have-different-procedures"

      - alert: BalsaArchiveNotOnAllNodes
        expr: "(balsa_raft_term unless balsa_archive_lag_seconds) and on (job) balsa_archive_lag_seconds"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "Only some nodes have an archive (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#only-some-nodes-have-an-archive"

      - alert: BalsaArchiveStarting
        expr: "balsa_problem{code=\"ARCHIVE_STARTING\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "The first backup is not complete (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-first-backup-is-not-complete"

      - alert: BalsaArchiveFailing
        expr: "balsa_problem{code=\"ARCHIVE_FAILING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The archive cannot be written (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-archive-cannot-be-written"

      - alert: BalsaArchiveBehind
        expr: "balsa_problem{code=\"ARCHIVE_BEHIND\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The archive is behind (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-archive-is-behind"

      - alert: BalsaArchiveCopyFailing
        expr: "balsa_problem{code=\"ARCHIVE_COPY_FAILING\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The database is not copied to the archive (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-database-is-not-copied-to-the-archive"

      - alert: BalsaArchiveRetentionFailing
        expr: "balsa_problem{code=\"ARCHIVE_RETENTION_FAILING\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "Expired backups are not removed (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#expired-backups-are-not-removed"

      - alert: BalsaArchiveGap
        expr: "balsa_problem{code=\"ARCHIVE_GAP\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The archive has lost objects (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#the-archive-has-lost-objects"

      - alert: BalsaArchiveForked
        expr: "balsa_problem{code=\"ARCHIVE_FORKED\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Two clusters use one archive (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#two-clusters-use-one-archive"

      - alert: BalsaCertificateInvalid
        expr: "balsa_problem{code=\"CERTIFICATE_INVALID\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A certificate is not valid (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-certificate-is-not-valid"

      - alert: BalsaCertificateWrongHost
        expr: "balsa_problem{code=\"CERTIFICATE_WRONG_HOST\"} > 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "A certificate is for another host (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-certificate-is-for-another-host"

      - alert: BalsaCertificateExpiring
        expr: "balsa_problem{code=\"CERTIFICATE_EXPIRING\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A certificate expires soon (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-certificate-expires-soon"

      - alert: BalsaCertificateNotLoaded
        expr: "balsa_problem{code=\"CERTIFICATE_NOT_LOADED\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A changed certificate was not loaded (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-changed-certificate-was-not-loaded"

      - alert: BalsaClockSkew
        expr: "balsa_problem{code=\"CLOCK_SKEW\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "A clock is wrong (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#a-clock-is-wrong"

      - alert: BalsaLogTimeAhead
        expr: "balsa_problem{code=\"LOG_TIME_AHEAD\"} > 0"
        for: 5s
        labels: { severity: warning }
        annotations:
          summary: "Log time is ahead of the clock (reported by {{ $labels.instance }})"
          description: "`balsa status` shows the details and how to fix the problem."
          runbook_url: "docs/operating/runbooks.md#log-time-is-ahead-of-the-clock"

      - alert: BalsaNodeDown
        expr: "up{job=\"balsa\"} == 0"
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} is not responding"
          description: "Restart the node. The cluster remains available as long as a majority of its nodes are running."
          runbook_url: "docs/operating/runbooks.md#a-node-is-not-responding"

      - alert: BalsaDiskNearlyFull
        expr: "balsa_disk_free_bytes < balsa_database_bytes + 268435456"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not have enough disk space for a second copy of the database"
          description: "A node needs space for a second copy to send, receive or back up the database."
          runbook_url: "docs/operating/runbooks.md#a-disk-is-full"

      - alert: BalsaArchiveMomentsLost
        expr: "delta(balsa_archive_gaps[1h]) > 0"
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Some recent points in time cannot be restored from the continuous backup"
          description: "`balsa archive status` shows the gaps. The backup has resumed from a new base copy."
          runbook_url: "docs/operating/runbooks.md#the-archive-has-lost-objects"

      - alert: BalsaWriterRestarts
        expr: "sum by (job, instance) (increase(balsa_writer_restarts_total{reason!~\"leadership|long_write\"}[10m])) > 3"
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The writer process on {{ $labels.instance }} keeps restarting"
          description: "Each restart delays writes. The node's log shows the cause, such as a write that exceeded its deadline."
          runbook_url: "docs/operating/runbooks.md#memory-is-running-low"

      - alert: BalsaCommitSlow
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_commit_seconds_bucket[5m]))) > 0.25"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes are taking {{ $value | humanizeDuration }} to reach a majority"
          description: "Compare balsa_log_sync_seconds (disks) with balsa_peer_round_trip_seconds (network)."
          runbook_url: "docs/operating/runbooks.md#writes-are-slow"

      - alert: BalsaOverloaded
        expr: "rate(balsa_overloaded_total[1m]) > 0"
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} is rejecting requests because it has reached its {{ $labels.limit }} limit"
          description: "`balsa activity` shows whether one request is blocking the others."
          runbook_url: "docs/operating/runbooks.md#requests-fail-with-overloaded"

      - alert: BalsaLogSyncSlow
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_log_sync_seconds_bucket[5m]))) > 0.5"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Disk writes on {{ $labels.instance }} are taking {{ $value | humanizeDuration }}"
          description: "A slow disk delays commits, and can cost a node its leadership."
          runbook_url: "docs/operating/runbooks.md#writes-are-slow"

      - alert: BalsaLeaderChanges
        expr: "increase(balsa_leader_changes_total[1h]) > 5"
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} has seen more than five leader changes in the last hour"
          description: "Look for slow disks, an overloaded machine or an unreliable network. Raising --election-ms can help."
          runbook_url: "docs/operating/runbooks.md#writes-are-slow"

      - alert: BalsaDigestMismatch
        expr: "increase(balsa_digest_mismatches_total[1h]) > 0"
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The data on {{ $labels.instance }} diverged from the other nodes"
          description: "The node repairs itself, or halts if no majority confirms the catalog. Check its disk and memory."
          runbook_url: "docs/operating/runbooks.md#a-nodes-data-differs"

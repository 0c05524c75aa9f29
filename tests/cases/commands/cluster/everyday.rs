//! Stories that hold for every kind of cluster and address. They run in the order of this file.

use super::Operator;

pub fn nodes(operator: &Operator) -> anyhow::Result<()> {
    operator.sees(&[
        ("broker wait --count 2", 0, ""),
        ("status", 0, "all data is safe; 2 brokers, 1 controller, 0 topics"),
        ("brokers -o tsv | cut -f1,2", 0, "1\tserving\n2\tserving\n"),
        ("broker log-dirs 2", 0, "online"),
        ("quorum status -o tsv", 0, "\tactive\t127.0.0.1:"),
        ("quorum features", 0, "metadata.version"),
    ])?;
    operator.types(&[
        ("broker describe 9", 4, "no broker 9"),
        ("broker unregister 2", 1, "--force"),
        ("quorum features --set eligible.leader.replicas.version=0 --downgrade --dry-run", 0, "could be set to 0"),
        ("quorum features --set no.such=1", 1, "no.such"),
    ])
}

pub fn topics(operator: &Operator) -> anyhow::Result<()> {
    operator.types(&[
        ("topic create orders -p 2 -r 1 --dry-run", 0, "could be created with 2 partitions"),
        ("topic create orders --assignment 1,2 -c retention.ms=3d", 0, "2 partitions, replication factor 1"),
        ("topic describe orders", 0, "configs: retention.ms=259200000\n"),
        ("topic create orders", 5, "orders"),
        ("topic create orders --if-not-exists", 0, "exists already"),
        ("topic create t -r 9", 1, "INVALID_REPLICATION_FACTOR"),
        ("topic create t -r 1 -c retension.bytes=1", 1, "did you mean retention.bytes?"),
        ("topic alter orders -p 3 -r 9", 1, "INVALID_REPLICATION_FACTOR"),
        ("topic alter orders -p 3", 0, "has 3 partitions, 2 before"),
        ("topics -o tsv", 0, "orders\t3\t1\t0\t0\t"),
        ("topic ls order", 4, "did you mean orders?"),
        ("topic delete ordres", 4, "did you mean orders?"),
        ("consume Orders -e", 4, "did you mean orders?"),
        ("topic describe 'a b'", 4, "`odradek topic create 'a b'`"),
        ("produce orders --partition 0 < <(seq 5)", 0, ""),
        ("topic offsets orders --at -1h --partition 0,1 -o tsv", 0, "0\t0\n1\t-\n"),
        ("topic offsets orders --at 'yesterday 15:00' -o tsv", 0, "0\t0\n"),
    ])
}

pub fn replicas(operator: &Operator) -> anyhow::Result<()> {
    operator.types(&[
        ("topic alter orders -p 3 -r 2 --dry-run", 0, "could change to replication factor 2 in 3 partitions"),
        ("topic alter orders --replication-factor 2", 0, "is changing to replication factor 2 in 3 partitions"),
        ("reassign watch 'ord*'", 0, "done"),
    ])?;
    operator
        .sees(&[("topics -o tsv", 0, "orders\t3\t2\t0\t0\t"), ("topic alter orders -r 2 --dry-run", 0, "already")])?;
    operator.types(&[
        ("reassign plan --topic 'ord*' --brokers 2 -r 1", 0, "3 partitions change; 0 replicas move"),
        ("reassign run orders:0=2,1 --watch", 0, "done"),
        ("reassign run orders:0=9", 1, "INVALID_REPLICA_ASSIGNMENT"),
        ("reassign cancel orders:0", 1, "NO_REASSIGNMENT_IN_PROGRESS"),
        ("elect preferred --all", 0, ""),
        ("elect unclean orders:0", 0, "not needed"),
    ])?;
    operator.sees(&[("topic describe orders -o tsv | cut -f1,2,4", 0, "0\t2\t2,1\n")])
}

pub fn configs(operator: &Operator) -> anyhow::Result<()> {
    operator.types(&[
        ("config set topic/orders segment.bytes=512MiB", 0, "changed segment.bytes"),
        ("config unset topic/orders retention.ms", 0, "changed retention.ms"),
        ("config set broker/2 leader.replication.throttled.rate=20MB", 0, "changed"),
        ("config set broker/2 log.retention.bytes=1TiB", 0, "changed"),
        ("config set brokers log.retention.ms=30d", 0, "changed"),
        ("config set topic/orders retention.ms=7GiB", 2, "retention.ms"),
        ("config set topic/orders cleanup.polcy=compact", 1, "did you mean cleanup.policy?"),
        ("config set topic/order retention.ms=1d", 4, "did you mean orders?"),
    ])?;
    operator.sees(&[
        ("config get topic/orders", 0, "536870912 (512MiB)"),
        ("config get topic/orders retention.ms -o tsv", 0, "retention.ms\t2592000000\tbrokers\n"),
        ("config get broker/2 log.retention.bytes -o tsv", 0, "\t1099511627776\tbroker\n"),
        ("config list -o tsv", 0, "topic/orders\tsegment.bytes\t536870912\nbrokers\tlog.retention.ms\t2592000000\n"),
        ("config list --type broker -o tsv", 0, "broker/2\tlog.retention.bytes\t"),
        ("status", 1, "odradek config unset broker/2 log.retention.bytes"),
    ])?;
    operator.types(&[("config unset broker/2 log.retention.bytes", 0, "changed")])
}

pub fn patterns(operator: &Operator) -> anyhow::Result<()> {
    operator.ok("for name in svc.a svc.b svc-c; do odradek topic create $name -p 1 -r 1; done")?;
    operator.ok("printf %10200s | odradek produce svc.b --compression none")?;
    operator.types(&[
        ("config set 'topic/svc.*' retention.ms=7d", 0, "changed retention.ms of 2 topics on 127.0.0.1:"),
        ("config set 'topic/svc*' retention.ms=1d --dry-run", 0, "could change retention.ms of 3 topics"),
        ("config set 'topic/svc*' retention.ms=1d cleanup.policy=x", 1, "nothing is changed"),
    ])?;
    operator.sees(&[
        ("config get 'topic/svc*' retention.ms -o tsv | cut -f3 | xargs", 0, "2592000000 604800000 604800000"),
        ("topic list --sort size -o tsv | cut -f1 | xargs", 0, "svc.b orders svc-c svc.a"),
        ("topic list svc.b --sort growth | xargs", 0, "10.0 KiB 10.0 KiB"),
        ("topic delete 'svc.*' --dry-run", 0, "2 topics, 10.0 KiB, on 127.0.0.1:"),
    ])?;
    operator.types(&[
        ("topic delete 'svc.*'", 0, "Nothing is deleted yet. Repeat with --execute."),
        ("topic delete svc.a --dry-run", 0, "Nothing is deleted yet"),
        ("topic delete svc.a nothing", 4, "no topic nothing"),
        ("topic delete 'svc.*' --execute", 0, "Deleted 2 topics."),
        ("topic delete svc-c", 0, "topic svc-c is deleted on 127.0.0.1:"),
    ])?;
    operator.sees(&[("topic delete 'svc*'", 4, "no topic matches svc*"), ("topic delete 'svc*' --if-exists", 0, "")])
}

pub fn groups(operator: &Operator) -> anyhow::Result<()> {
    operator.types(&[
        ("group reset-offsets app-1 app-2 --topic orders --to-datetime -1h --execute", 0, " UTC)"),
        ("group reset-offsets 'app-?' --topic orders:0 --shift-by 2 --execute", 0, "group app-2 resumes"),
        ("topic delete __consumer_offsets", 1, "--force"),
        ("topic delete orders __transaction_state", 1, "--force"),
        ("topic delete '_*' --execute --force", 4, "no topic matches"),
        ("config set topic/__consumer_offsets cleanup.policy=delete", 1, "--force"),
        ("config unset topic/__consumer_offsets cleanup.policy", 1, "--force"),
        ("records delete __consumer_offsets --before latest", 1, ""),
        ("group describe app-1", 0, "lag          3\n"),
        ("group describe apps-1", 4, "did you mean app-1"),
        ("group delete apps-1", 4, "did you mean app-1"),
        ("group reset-offsets app-1 --topic order --to-latest", 4, "did you mean orders?"),
        ("group delete-offsets app-2 --topic orders:1", 0, "deleted"),
        ("group delete 'app-*'", 0, "Nothing is deleted yet"),
        ("group ls 'app-*' -o tsv | cut -f1 | xargs", 0, "app-1 app-2"),
        ("group delete 'app-*' --execute -o tsv", 0, "app-1\tdeleted\napp-2\tdeleted\n"),
        ("groups", 0, "there are no groups"),
    ])
}

//! Groups count in the directories of release 0.4.0, which did not know them.

use odradek_tests::cluster::repository;

use super::*;
use crate::migration::compat::unpack;

#[test]
fn the_acls_of_groups_apply_in_a_cluster_of_an_older_record_level() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let spec = Spec::new(3, 3).secured(Security::beside_plaintext()).set("odradek.quorum.log.store", "sled");
    let prepare = |cluster: &Cluster| {
        let top = cluster.broker(1).dir.parent().context("the cluster's directory")?;
        unpack(&repository().join("tests/compat/0.4.0/sled.tar.gz"), top)
    };
    with_groups(spec, dir.path())?.run_prepared(prepare, |cluster| {
        let admin = cluster.cli();
        for topic in [PAYMENTS, SEARCH] {
            cluster.client().create_topic(&odradek_tests::client::NewTopic::assigned(topic, &[&[1]]))?;
        }
        admin.ok("acl grant alice --producer --topic search.index")?;
        admin.ok("acl grant Group:payments --producer --topic payments.orders")?;
        admin.ok("acl deny Group:payments --producer --topic search.index")?;
        let mut member = MemberConnection::open(cluster, &["payments"])?;
        wait_for("the effect of the groups", LIMIT, || {
            ensure_eq!([member.produce(PAYMENTS)?, member.produce(SEARCH)?], [ErrorCode::None, DENIED]);
            Ok(Some(()))
        })?;

        // An owner who has joined a group can still end a token, but no longer learns its password.
        let request = message!(CreateDelegationTokenRequest { max_lifetime_ms: -1 });
        let created = MemberConnection::open(cluster, &[])?.call(2, request)?;
        ensure_eq!(created.error_code, 0);
        let owner = cli_of(cluster, &["payments"])?;
        let id = created.token_id.as_str();
        wait_for("the token", LIMIT, || owner.says("token list", 0, id).map(Some))?;
        let described = member.call(2, message!(DescribeDelegationTokenRequest { owners: None }))?;
        let own = described.tokens.iter().find(|token| token.token_id.as_str() == id).context("the token")?;
        ensure_eq!(own.hmac.to_vec(), id.as_bytes().to_vec());
        owner.says(&format!("token renew {id}"), 1, "can only list and expire")?;
        owner.says(&format!("token expire {id}"), 0, "has expired")
    });
    Ok(())
}

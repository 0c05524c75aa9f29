//! In a cluster of release 0.4.0, groups count only after the feature upgrade, and then also on open connections.

use odradek_tests::cluster::repository;

use super::*;
use crate::operations::compat::unpack;

#[test]
fn the_acls_of_groups_awake_with_the_feature_upgrade() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let spec = Spec::new(3, 3).secured(Security::beside_plaintext()).set("odradek.quorum.log.store", "sled");
    let prepare = |cluster: &Cluster| {
        let top = cluster.broker(1).dir.parent().context("the cluster's directory")?;
        unpack(&repository().join("tests/compat/0.4.0/sled.tar.gz"), top)
    };
    with_groups(spec, dir.path())?.run_prepared(prepare, |cluster| {
        let admin = cluster.cli();
        let dormant = "neither allow nor deny anything";
        for topic in [PAYMENTS, SEARCH] {
            cluster.client().create_topic(&odradek_tests::client::NewTopic::assigned(topic, &[&[1]]))?;
        }
        admin.ok("acl grant alice --producer --topic search.index")?;
        admin.says("acl grant Group:payments --producer --topic payments.orders", 0, dormant)?;
        admin.says("acl deny Group:payments --producer --topic search.index", 0, dormant)?;
        admin.says("acl check Group:payments --producer --topic payments.orders", 1, "No group is counted")?;
        let backup = dir.path().join("backup").display().to_string();
        admin.ok(&format!("cluster backup {backup} --without offsets"))?;
        admin.says(&format!("cluster restore {backup} --merge --dry-run"), 0, dormant)?;
        cli_of(cluster, &["payments"])?.says("whoami", 0, dormant)?;
        wait_for("the finding", LIMIT, || admin.says("status", 1, dormant).map(Some))?;
        let mut member = MemberConnection::open(cluster, &["payments"])?;
        ensure_eq!([member.produce(PAYMENTS)?, member.produce(SEARCH)?], [DENIED, ErrorCode::None]);
        let created = member.call(2, message!(CreateDelegationTokenRequest { max_lifetime_ms: -1 }))?;
        ensure_eq!(created.error_code, 0);
        let owner = cli_of(cluster, &["payments"])?;
        let id = created.token_id.as_str();
        wait_for("the token", LIMIT, || owner.says("token list", 0, id).map(Some))?;

        let preview = admin.json("quorum features upgrade")?;
        let awakening = preview["awakening_acls"].as_array().context("a list")?;
        ensure_eq!(Vec::from_iter(awakening.iter().map(|acl| &acl["resource_name"])), [PAYMENTS, SEARCH]);
        // An anonymous caller may not list tokens, and must not conclude that there are none.
        ensure!(preview["tokens_error"].is_string(), "{preview}");
        let super_user = cluster.secured().cli(&Login::sasl_ssl(SaslMechanism::Plain, "admin"))?;
        wait_for("the token in the preview", LIMIT, || super_user.says("quorum features upgrade", 0, id).map(Some))?;
        admin.says("quorum features upgrade --execute", 0, "They apply now, also to open connections")?;
        wait_for("the effect of the groups", LIMIT, || {
            ensure_eq!([member.produce(PAYMENTS)?, member.produce(SEARCH)?], [ErrorCode::None, DENIED]);
            Ok(Some(()))
        })?;
        // The owner can still end the token, but no longer learns its password.
        let described = member.call(2, message!(DescribeDelegationTokenRequest { owners: None }))?;
        let own = described.tokens.iter().find(|token| token.token_id.as_str() == id).context("the token")?;
        ensure_eq!(own.hmac.to_vec(), id.as_bytes().to_vec());
        owner.says(&format!("token renew {id}"), 1, "can only list and expire")?;
        owner.says(&format!("token expire {id}"), 0, "has expired")?;
        wait_for("the end of the finding", LIMIT, || {
            let status = admin.run("status")?;
            Ok((!status.out.is_empty() && !status.text().contains(dormant)).then_some(()))
        })
    });
    Ok(())
}

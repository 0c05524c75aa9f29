//! `odradek cert`, on files and on running nodes.

use anyhow::ensure;

use super::{DeployedCluster, types};
use crate::commands::records::operator::Operator;

#[test]
fn a_directory_keeps_its_authority_and_its_certificates() -> anyhow::Result<()> {
    let operator = &Operator::new("")?;
    types(
        operator,
        &[
            ("cert issue user:alice --dir c", 4, "odradek cert init --dir c"),
            ("cert init --dir c --days 100", 0, "c/ca.pem"),
            ("cert init --dir c", 5, "never replaced"),
            ("cert issue broker:1 --dir c", 2, "--host"),
            ("cert issue broker:1 user:alice --host a.example --days 20 --dir c", 0, "c/user-alice.pem"),
            ("cert issue broker:1 --host b.example --dir c", 5, "--replace"),
            ("cert list --dir c", 1, "2 certificates to renew"),
            ("cert renew --dir c --expiring-within 10d", 0, "No certificate needs renewal"),
            ("cert renew broker:2 --dir c", 4, "has no certificate"),
            ("cert renew user:alice --days 50 --dir c", 0, "Renewed 1 certificate"),
            ("cert issue broker:1 --host b.example --if-needed --dir c", 0, "a.example,b.example"),
        ],
    )?;
    // No certificate outlives its authority. One that needs no change needs no key either.
    operator.prints(
        "odradek cert list --dir c -o tsv | cut -f1,3 | tr '\\t' =",
        "authority=100 broker:1=100 user:alice=50",
    )?;
    operator.ok("rm c/ca.key; odradek cert issue broker:1 --host a.example --if-needed --dir c")?;
    operator.mentions("odradek cert renew --dir c", 1, "ca.key")
}

pub fn renewal(cluster: &DeployedCluster) -> anyhow::Result<()> {
    let operator = &cluster.operator;
    let follower = operator.start("odradek consume orders --follow --from earliest")?;
    follower.shows("paid")?;
    let before = cluster.read("certs/controller-101.pem")?;
    types(
        operator,
        &[
            ("cert renew --dry-run", 0, "Nothing is renewed"),
            ("cert renew --days 40 --timeout 50", 0, "Renewed 3 certificates; each node presents its new one"),
            ("produce orders <<<renewed", 0, "1 record"),
        ],
    )?;
    follower.shows("renewed")?;
    ensure!(cluster.read("certs/controller-101.pem")? != before, "the file is unchanged");
    let port = cluster.port;
    operator.prints(
        "odradek cert list -o tsv | tail -n 3 | cut -f1,3,5 | tr '\\t' ,",
        &format!(
            "broker:1,40,127.0.0.1:{port} broker:2,40,127.0.0.1:{} controller:101,40,127.0.0.1:{}",
            port + 1,
            port + 100
        ),
    )?;
    // The nodes do not read the files of a copy.
    operator.ok("cp -r .odradek/certs copy")?;
    operator.mentions("odradek cert renew broker:2 --dir copy --timeout 2", 1, "the old certificate is still presented")
}

/// The authority is in the directory `copy`, and admin's settings never learn the new one.
pub fn rotation_with_copied_files(cluster: &DeployedCluster) -> anyhow::Result<()> {
    let operator = &cluster.operator;
    let rotate = |flags: &str| format!("odradek cert rotate-authority --dir copy --execute {flags}");
    operator.mentions(&rotate("--without broker:7"), 4, "not a node of this cluster")?;
    operator.ok("test ! -e copy/rotation")?;
    operator.mentions(&rotate("--timeout 2"), 1, "refuses the new CA")?;
    // No step begins without the evidence for the one before it.
    let waiting = operator.start(&rotate("--until drop --timeout 600"))?;
    operator.ok("sleep 1; cmp copy/ca.key .odradek/certs/ca.key")?;
    drop(waiting);

    operator.ok("cp copy/ca.pem .odradek/certs/")?;
    operator.mentions(&rotate("--timeout 50"), 0, "The step trust is confirmed by 3 nodes")?;
    operator.mentions(&rotate("--until drop --timeout 2"), 1, "presents its old certificate")?;
    cluster.run("stop broker-2")?;
    operator.ok("cp copy/{broker,controller}-*.pem .odradek/certs/")?;
    operator.mentions(&rotate("--until drop --timeout 2"), 1, "cannot be asked")?;
    operator.mentions(&rotate("--without broker:2 --timeout 50"), 0, "The step reissue is confirmed by 2 nodes")?;
    operator.mentions(&rotate("--until drop --without broker:2 --timeout 2"), 1, "accepts the old CA")?;
    operator.ok("cp copy/ca.pem .odradek/certs/")?;
    operator.mentions(&rotate("--until drop --without broker:2 --timeout 50"), 0, "copy/retired-1")
}

#[test]
fn a_rotation_continues_after_each_of_its_writes_and_keeps_all_keys() -> anyhow::Result<()> {
    let operator = &Operator::new("")?;
    let rotate = "odradek cert rotate-authority --dir c --no-wait --execute";
    operator.ok(
        "odradek cert init --dir c; odradek cert issue broker:1 user:alice --host a.example --dir c; cp -r c old",
    )?;
    operator.mentions("odradek cert rotate-authority --dir c", 0, "reissues 2 certificates")?;
    operator.ok("diff -r c old")?;
    operator.mentions(&format!("{rotate} --until drop"), 2, "no rotation is under way")?;
    operator.mentions(&format!("{rotate} --name 'Odradek CA'"), 2, "choose another --name")?;
    // The files are put back as an interruption would have left them.
    operator.ok(&format!("{rotate}; cp c/ca.pem both; cp old/ca.pem c/; {rotate}; {rotate}; cmp both c/ca.pem"))?;
    operator.prints("odradek cert list --dir c -o tsv | cut -f1", "authority authority broker:1 user:alice")?;
    operator.ok(&format!("{rotate} --until reissue; cp c/broker-1.pem new; cp old/user-alice.pem c/"))?;
    operator.mentions(&format!("{rotate} --until drop"), 0, "The CA is CN=Odradek CA 2")?;
    operator.ok("cmp new c/broker-1.pem; cmp -s old/user-alice.pem c/user-alice.pem && exit 1; ! grep -qF \"$(sed -n 2p old/ca.pem)\" c/ca.pem")?;
    operator.ok("cd c/retired-1; cmp {../../old,.}/broker-1.pem; cmp {../../old,.}/user-alice.pem; cat ../../old/ca.{pem,key} | cmp - former.pem")?;
    // The old key is not needed.
    operator.mentions(&format!("rm c/ca.key; {rotate}; {rotate} --until drop"), 0, "The CA is CN=Odradek CA 3")?;
    operator.mentions("odradek cert renew --dir c --no-wait", 0, "Renewed 1 certificate")
}

#[test]
fn a_rotation_continues_the_revocation_list_and_reissues_no_revoked_holder() -> anyhow::Result<()> {
    let operator = &Operator::new("")?;
    let rotate = "odradek cert rotate-authority --dir c --no-wait --execute";
    let lists = "grep -c 'BEGIN X509 CRL' c/crl.pem";
    operator.ok("odradek cert init --dir c; odradek cert issue user:alice user:eve --dir c; odradek cert revoke user:eve --dir c")?;
    operator.ok(&format!("cp -r c old; {rotate}; {rotate}"))?;
    operator.prints(lists, "2")?;
    operator.ok(&format!("{rotate} --until reissue; cmp {{old,c}}/user-eve.pem; ! cmp -s {{old,c}}/user-alice.pem"))?;
    operator.mentions("odradek cert revoke user:alice --dir c", 0, "Revoked 1 certificate")?;
    operator.ok(&format!("{rotate} --until drop"))?;
    operator.prints(lists, "1")?;
    operator.mentions("odradek cert revoke --refresh --dir c", 0, "user:alice")
}

//! A mirror whose source demands Kerberos. Its nodes have only `krb5.conf`, and take the keytab from the metadata.

use odradek_tests::{Spec, ensure_eq, wait_for};

use super::{LIMIT, Site};
use crate::values;

#[test]
fn a_mirror_logs_in_with_a_keytab_that_is_on_no_disk() -> anyhow::Result<()> {
    let Some(site) = Site::new(&[])? else { return Ok(()) };
    site.run(Spec::new(1, 1).small_internal_topics(), |source| {
        site.as_admin("topic create orders --partitions 1")?;
        site.as_admin("acl grant ANONYMOUS --producer --topic orders")?;
        Spec::new(1, 1).small_internal_topics().run_beside(source, |target| {
            let restart = || target.kill_all().and_then(|()| target.start_all()).and_then(|()| target.wait_served());
            for node in target.nodes() {
                node.set_environment(vec![("KRB5_CONFIG", site.kdc.file("krb5.conf"))]);
            }
            restart()?;
            let create = format!(
                "mirror create m --source {} --topics orders --allow-unprotected --source-config",
                site.bootstrap()
            );
            target.cli().says(&format!("{create} {}", site.by_cache()?.display()), 2, "name a keytab")?;
            target.cli().ok(&format!("{create} {}", site.by_keytab("admin")?.display()))?;
            std::fs::remove_file(site.kdc.keytab("admin"))?;
            restart()?;
            source.client().produce("orders", 0, &values("order", 3, 10))?;
            wait_for("the copy", LIMIT, || {
                ensure_eq!(target.client().end_offset("orders", 0)?, 3);
                Ok(Some(()))
            })
        })
    });
    Ok(())
}

//! The pages of users, ACLs, quotas and deleted topics, and actions with the smallest rights.

use anyhow::Context;
use odradek_tests::console::url;

use super::*;

const HOSTILE: &str = "CN=<b>O'Neil\\, \"J\"</b>/x,O=a&b";
const PASSWORD: &str = "an \"unshown\" word";

pub fn all(cli: &Cli, console: &Console, settings: &str) -> Result<()> {
    without_rights(cli, console).context("without rights")?;
    log_in(console, "/", "admin", &password("admin"))?;
    users(console).context("users")?;
    acls(console, settings).context("ACLs")?;
    groups(cli, console).context("groups")?;
    quotas(cli, console).context("quotas")?;
    with_few_rights(cli, console).context("with few rights")?;
    let audit = console.audit()?.join("\n");
    for action in ["user.create", "user.password", "user.delete", "acl.add", "acl.revoke", "quota.set", "topic.restore"]
    {
        ensure!(audit.contains(&format!("action={action} outcome=done")), "{action} is not in {audit}");
    }
    ensure!(!console.log_text().contains("unshown"), "the log has the password");
    ensure!(!cli.ok("changes")?.contains("unshown"), "the history has the password");
    Ok(())
}

fn without_rights(cli: &Cli, console: &Console) -> Result<()> {
    log_in(console, "/", "alice", &password("alice"))?;
    for (path, operation) in [
        ("/access", "DESCRIBE"),
        ("/access/users", "DESCRIBE"),
        ("/access/check", "DESCRIBE"),
        ("/access/user?principal=User:bob", "DESCRIBE"),
        ("/access/quotas", "DESCRIBE_CONFIGS"),
        ("/access/grant", "ALTER"),
        ("/access/delete-user?name=bob", "ALTER"),
    ] {
        ensure_eq!(console.get(path)?.expect(&format!("{operation} on the cluster"))?.status, 403);
    }
    log_in(console, "/", "bob", &password("bob"))?;
    let listed = console.get("/access")?;
    ensure!(listed.expect("User:alice")?.link("Revoke").is_err() && listed.link("Grant or deny").is_err(), "{listed}");

    // The one who locks itself out has to type a name.
    cli.ok("acl grant bob --operation alter --cluster")?;
    log_in(console, "/", "bob", &password("bob"))?;
    let own = console.get("/access/delete-user?name=bob")?;
    ensure!(console.confirm(own.expect("You would lock yourself out")?, "bob").is_err());
    let fields = [("user", "bob"), ("permission", "deny"), ("right", "ALTER"), ("cluster", "on")];
    let preview = console.post("/access/grant", &fields)?;
    ensure!(preview.expect("You lose ALTER on the cluster")?.command()?.contains("--force"), "{preview}");
    console.confirm(&preview, "")?.expect("The name does not match")?;
    console.confirm(&preview, "bob")?.expect("Added 1 ACL")?;
    cli.says("acl check bob --operation alter --cluster", 1, "DENY ALTER")
}

fn users(console: &Console) -> Result<()> {
    let form = console.follow(&console.get("/access/users")?, "New user")?;
    let create = |name, repeated| {
        let page =
            console.submit(&form, "Preview", &[("name", name), ("password", PASSWORD), ("repeated", repeated)])?;
        ensure!(!page.body.contains("unshown"), "{}", page.body);
        Ok(page)
    };
    create(HOSTILE, "another")?.expect("The two passwords differ")?;
    create("alice", PASSWORD)?.expect("exists already")?;
    create("*", PASSWORD)?.expect("neither * nor ANONYMOUS")?;
    let in_query = url("/access/create-user", &[("password", "p"), ("repeated", "p")]);
    ensure_eq!(console.post(&in_query, &[("name", "carol")])?.status, 400);
    let page = console.confirm(&create(HOSTILE, PASSWORD)?, "")?;
    ensure_eq!(page.headline(), format!("No ACL applies to User:{HOSTILE}"));

    let form = console.follow(&page, "New password")?;
    let preview = console.submit(&form, "Preview", &[("password", "second"), ("repeated", "second")])?;
    console.confirm(&preview, "")?.expect("The password is changed")?;
    ensure_eq!(log_in(console, "/", HOSTILE, "second")?.status, 200);
    log_in(console, "/", "admin", &password("admin"))?;
    let preview = console.follow(&console.get("/access/users?q=neil")?, "Delete")?;
    console.confirm(&preview, HOSTILE)?.expect("3 users have a password").map(drop)
}

fn acls(console: &Console, settings: &str) -> Result<()> {
    let form = console.follow(&console.get("/access")?, "Grant or deny")?;
    let group = "-a, \"b\" <i>/..";
    let consumer = [("user", HOSTILE), ("right", "consumer"), ("topic", "orders*")];
    console.submit(&form, "Preview", &consumer)?.expect("A consumer needs a topic and a group")?;
    let fields = [&consumer[..], &[("group", group)]].concat();
    console
        .submit(&form, "Preview", &[&fields[..], &[("host", "localhost")]].concat())?
        .expect("ACLs do not match names")?;
    let preview = console.submit(&form, "Preview", &fields)?;
    let page = console.confirm(preview.expect("Nobody loses access")?, "")?;
    let rows = Vec::from_iter(page.rows().iter().map(|row| row[..4].join("|")));
    let resources = ["every topic that begins with orders".to_owned(), format!("group {group}")];
    ensure_eq!(rows, resources.map(|resource| format!("User:{HOSTILE}|may|READ|{resource}")));
    ensure!(!page.body.contains("<b>O") && !page.body.contains("<i>"), "{}", page.body);

    let check =
        |right| console.get(&url("/access/check", &[("user", HOSTILE), ("right", right), ("topic", "orders-eu")]));
    check("READ")?.expect("An ACL that grants READ on every topic that begins with orders")?;
    ensure_eq!(
        check("WRITE")?.expect("No ACL allows it")?.headline(),
        format!("User:{HOSTILE} lacks WRITE on topic orders-eu")
    );
    let denial = [("user", "*"), ("permission", "deny"), ("right", "READ"), ("topic", "orders")];
    let preview = console.submit(&form, "Preview", &denial)?;
    preview
        .expect("User:alice loses READ on topic orders")?
        .expect(&format!("{HOSTILE} loses READ on topic orders"))?;

    let grant = console.submit(&form, "Preview", &[("user", "*"), ("right", "WRITE"), ("topic", "news")])?;
    grant.expect("Every user gains WRITE and DESCRIBE on topic news, unless an ACL denies it")?;

    // The command of a preview does what its button does.
    let revocation = console.follow(&console.get(&url("/access", &[("q", group)]))?, "Revoke")?;
    console.run(&revocation.expect("loses READ and DESCRIBE")?.command()?.replace("client.properties", settings))?;
    console.confirm(&revocation, "")?.expect("This ACL does not exist any more")?;
    let revocation = console.follow(&console.get("/access?q=neil")?, "Revoke")?;
    console.confirm(&revocation, "")?.expect("No ACL applies").map(drop)
}

fn groups(cli: &Cli, console: &Console) -> Result<()> {
    let team = "Group:/a, <b>team";
    let grant = |user| {
        console.post("/access/grant", &[("user", user), ("permission", "allow"), ("right", "READ"), ("topic", "pay*")])
    };
    grant("Group:*")?.expect("has no wildcard")?;
    let page = console.confirm(&grant(team)?, "")?;
    ensure!(!page.expect("Only the identity provider knows its members")?.body.contains("<b>team"), "{page}");
    let check = |member_of| {
        console.get(&url(
            "/access/check",
            &[("user", "erin"), ("member_of", member_of), ("right", "READ"), ("topic", "payday")],
        ))
    };
    ensure_eq!(
        check("")?.expect("Groups have ACLs on these resources")?.headline(),
        "User:erin lacks READ on topic payday"
    );
    ensure_eq!(
        check("other\r\n/a, <b>team")?.expect("--member-of=other")?.headline(),
        "User:erin has READ on topic payday"
    );
    console.confirm(&console.follow(&page, "Revoke")?, "")?;
    ensure!(!cli.ok("acl list")?.contains(team));
    Ok(())
}

fn quotas(cli: &Cli, console: &Console) -> Result<()> {
    let form = console.follow(&console.get("/access/quotas")?, "Set a quota")?;
    console.submit(&form, "Preview", &[("user", HOSTILE), ("limit", "fast")])?.expect("Enter a number above 0")?;
    console
        .submit(&form, "Preview", &[("ip", "192.0.2.1"), ("limit", "1MiB/s")])?
        .expect("Invalid configuration key")?;
    console.submit(&form, "Preview", &[("user", "*"), ("limit", "1MiB/s")])?.expect("A quota has one exact name")?;
    console.submit(&form, "Preview", &[("user", "alcie"), ("limit", "1MiB/s")])?.expect("Did you mean alice?")?;
    cli.says("quota set --user * producer_byte_rate=1MiB/s", 2, "--default-user")?;
    let typed = format!("User:{HOSTILE} ");
    let preview = console.submit(&form, "Preview", &[("user", &typed), ("limit", "1MiB/s")])?;
    let page = console.confirm(preview.expect("none → 1 MiB/s")?, "")?;
    ensure!(cli.ok("quota list")?.contains("O'Neil"));
    console.get(&url("/access/quotas", &[("user", HOSTILE)]))?.expect("1 quota applies")?;
    for subject in [HOSTILE, typed.trim()] {
        let found = console.wait_for(&url("/timeline", &[("subject", subject)]), "producer_byte_rate")?;
        ensure!(!found.expect("READ on TOPIC orders")?.text().contains("User:alice"), "{found}");
    }
    ensure!(cli.ok("changes user/alice")?.contains("ALLOW User:alice"));
    console.get("/access/quotas?user=alice")?.expect("0 quotas apply")?;
    console.confirm(&console.follow(&page, "Remove")?, "")?.expect("No quota limits the clients").map(drop)
}

/// None of these actions needs a permission on the cluster.
fn with_few_rights(cli: &Cli, console: &Console) -> Result<()> {
    cli.ok("config set topic/orders retention.ms=1d")?;
    cli.ok("acl grant alice --operation delete,alter-configs --topic orders")?;
    log_in(console, "/", "alice", &password("alice"))?;
    console.get("/timeline")?.expect("retention.ms")?;
    let reset = console.get("/topics/settings?name=orders&config=retention.ms&reset=yes")?;
    console.confirm(reset.expect("may not read the default")?, "orders")?;
    ensure!(!cli.ok("config get topic/orders")?.contains("retention.ms"));

    cli.ok("topic delete orders")?;
    cli.ok("topic delete salaries")?;
    let listed = console.get("/topics/deleted")?;
    ensure_eq!(listed.headline(), "1 deleted topic can be restored");
    let form = console.follow(&listed, "Restore")?;
    ensure_eq!(console.submit(&form, "Preview", &[])?.expect("the user lacks CREATE on topic orders")?.status, 403);
    cli.ok("acl grant alice --operation create --topic orders --topic new")?;
    console.confirm(&console.submit(&form, "Preview", &[])?, "")?.expect("Restored orders")?;
    console.wait_for("/topics/topic?name=orders", "holds 3 records")?;

    let preview = console.submit(&console.get("/topics/create")?, "Preview", &[("name", "new")])?;
    ensure!(!preview.expect("the cluster's default")?.command()?.contains("--partitions"), "{preview}");
    Ok(())
}

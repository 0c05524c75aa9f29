//! AlterUserScramCredentials and DescribeUserScramCredentials.

use odradek_common::security::ScramMechanism;
use odradek_sasl::scram::salt_password;
use odradek_tests::secure::{Login, password};
use odradek_wire::alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion};
use odradek_wire::describe_user_scram_credentials_request::UserName;
use odradek_wire::{AlterUserScramCredentialsRequest, ApiVersionsRequest, DescribeUserScramCredentialsRequest};

use super::session::{Session, outcome, sorted};

/// A user, a mechanism, and the iterations of a new credential. `None` deletes it.
type CredentialChange<'a> = (&'a str, i8, Option<i32>);

/// Only a credential of SCRAM-SHA-512 with 4096 iterations gets the user's usual password, which costs time.
pub fn alter(session: &mut Session<'_>, changes: &[CredentialChange<'_>]) -> anyhow::Result<String> {
    let mut request = AlterUserScramCredentialsRequest::default();
    for &(user, mechanism, iterations) in changes {
        let Some(iterations) = iterations else {
            request.deletions.push(ScramCredentialDeletion { name: user.into(), mechanism, ..Default::default() });
            continue;
        };
        let salted = match (mechanism, iterations) {
            (2, 4096) => salt_password(ScramMechanism::Sha512, &password(user), b"salt", 4096),
            (2, _) => vec![7; 64],
            _ => vec![7; 32],
        };
        request.upsertions.push(ScramCredentialUpsertion {
            name: user.into(),
            mechanism,
            iterations,
            salt: b"salt".to_vec().into(),
            salted_password: salted.into(),
            ..Default::default()
        });
    }
    let results = session.call(&request)?.results;
    Ok(sorted(results.iter().map(|one| format!("{} {}", one.user, outcome(one.error_code, &one.error_message)))))
}

pub fn describe(session: &mut Session<'_>, users: Option<&[&str]>) -> anyhow::Result<String> {
    let name = |user: &&str| UserName { name: (*user).into(), ..Default::default() };
    let users = users.map(|users| users.iter().map(name).collect());
    let response = session.call(&DescribeUserScramCredentialsRequest { users, ..Default::default() })?;
    let results = response.results.iter().map(|one| {
        let infos = one.credential_infos.iter().map(|info| format!("{} {}", info.mechanism, info.iterations));
        format!("{} {} {}", one.user, outcome(one.error_code, &one.error_message), sorted(infos))
    });
    Ok(format!("{} {}", outcome(response.error_code, &response.error_message), sorted(results)))
}

pub fn script(session: &mut Session<'_>) -> anyhow::Result<()> {
    let requests: [&[CredentialChange<'_>]; 8] = [
        &[("carol", 2, Some(4096)), ("dave", 1, Some(16_384)), ("a,b=c ü", 1, Some(5_000)), ("few", 1, Some(4095))],
        &[
            ("many", 2, Some(16_385)),
            ("negative", 1, Some(-1)),
            ("", 1, Some(4096)),
            ("zero", 0, Some(4096)),
            ("three", 3, None),
        ],
        &[("carol", 1, Some(8192)), ("dave", 2, None), ("nobody", 1, None), ("", 1, None)],
        &[("twice", 1, Some(4096)), ("twice", 2, Some(4097)), ("dave", 1, None), ("dave", 1, Some(4096))],
        &[
            ("first wrong", 1, Some(1)),
            ("first wrong", 1, Some(4096)),
            ("second wrong", 1, Some(4096)),
            ("second wrong", 9, Some(1)),
        ],
        &[("carol", 1, None), ("carol", 2, None), ("nobody", 1, Some(4096)), ("nobody", 1, None)],
        &[("a,b=c ü", 1, None), ("dave", 1, Some(4097))],
        &[],
    ];
    for changes in requests {
        let altered = alter(session, changes)?;
        session.note(format!("{changes:?}"), altered);
    }
    session.settle()?;
    for users in [None, Some(&[][..]), Some(&["carol", "nobody", "dave", "dave", "a,b=c ü", ""])] {
        let found = describe(session, users)?;
        session.note(format!("describe {users:?}"), found);
    }
    session.with(Login::scram("carol"), |session| session.call(&ApiVersionsRequest::default()).map(drop))
}

//! Each source of credentials of each cloud. One mock is the store, the token service and the metadata service.

use std::sync::Arc;

use base64::Engine;
use odradek_common::remote::StoreCredentials::{self, Environment, InstanceRole, WebIdentity};
use odradek_common::remote::{RemoteStore, StoreError, StoreErrorKind, StoreLocation};
use odradek_stores::{StoreSurroundings, open_in};

use crate::mock::MockServer;
use crate::{keys, read, s3_at, settings};

fn s3() -> StoreLocation {
    s3_at("bucket", "")
}

fn google() -> StoreLocation {
    StoreLocation::Google { bucket: "bucket".to_owned(), prefix: String::new() }
}

fn azure() -> StoreLocation {
    StoreLocation::Azure { account: "account".to_owned(), container: "bucket".to_owned(), prefix: String::new() }
}

fn open_with(
    server: &MockServer,
    location: StoreLocation,
    source: Option<StoreCredentials>,
    variables: &[(&str, &str)],
) -> Result<Arc<dyn RemoteStore>, StoreError> {
    let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string());
    let surroundings = StoreSurroundings { variable: &variable, is_loopback_only: true };
    open_in(&settings(location, Some(&server.url), source), surroundings)
}

fn cloud(request: &str) -> (u16, String) {
    let has = |text| request.contains(text);
    let role = r#"{"AccessKeyId":"role","SecretAccessKey":"s","Token":"t","Expiration":"2099-01-01T00:00:00Z"}"#;
    let body = match request.split([' ', '?']).nth(1).unwrap() {
        "/bucket/a" => "content",
        "/latest/api/token" => "session",
        "/latest/meta-data/iam/security-credentials/" if has("metadata-token: session") => "broker",
        "/latest/meta-data/iam/security-credentials/broker" => role,
        "/pod" if has("authorization: from-file") => role,
        "/" if has("WebIdentityToken=from-file") && has("RoleArn=arn") => {
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        }
        "/computeMetadata/v1/instance/service-accounts/default/token" if has("metadata-flavor: Google") => {
            r#"{"access_token":"google-role","expires_in":3600}"#
        }
        "/metadata/identity/oauth2/token" => r#"{"access_token":"azure-role","expires_on":"4000000000"}"#,
        "/tenant/oauth2/v2.0/token" if has("client_assertion=from-file") => {
            r#"{"access_token":"azure-web","expires_in":3600}"#
        }
        _ => return (404, String::new()),
    };
    (200, body.to_owned())
}

#[tokio::test]
async fn each_source_signs_requests_and_is_asked_once() {
    let server = MockServer::start(cloud);
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let token = file("token", "from-file");
    let private_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap().serialize_pem();
    let account = serde_json::json!({"private_key": private_key, "private_key_id": "1", "client_email": "a@example"});
    let account = account.to_string();
    let account_file = file("account.json", &account);
    let azure_key = base64::engine::general_purpose::STANDARD.encode("key");
    let pod = format!("{}/pod", server.url);
    let role = InstanceRole { metadata_endpoint: Some(server.url.clone()) };
    let web = WebIdentity { token_endpoint: Some(server.url.clone()) };
    let variables = [
        ("AWS_ACCESS_KEY_ID", "variable"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &token),
        ("AWS_ROLE_ARN", "arn"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &pod),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token),
        ("GOOGLE_APPLICATION_CREDENTIALS", &account_file),
        ("AZURE_STORAGE_KEY", &azure_key),
        ("AZURE_FEDERATED_TOKEN_FILE", &token),
        ("AZURE_CLIENT_ID", "client"),
        ("AZURE_TENANT_ID", "tenant"),
    ];
    for (location, source, signature, exchanges) in [
        (s3(), keys(("given", "s")), "Credential=given/", 0),
        (s3(), Environment, "Credential=variable/", 0),
        (s3(), web.clone(), "Credential=web/", 1),
        (s3(), role.clone(), "Credential=role/", 3),
        (google(), keys(("", &account)), "Bearer ey", 0),
        (google(), Environment, "Bearer ey", 0),
        (google(), role.clone(), "Bearer google-role", 1),
        (azure(), keys(("", &azure_key)), "SharedKey account:", 0),
        (azure(), Environment, "SharedKey account:", 0),
        (azure(), web, "Bearer azure-web", 1),
        (azure(), role, "Bearer azure-role", 1),
        // The variable names the mock as the container's endpoint.
        (s3(), InstanceRole { metadata_endpoint: None }, "Credential=role/", 1),
    ] {
        let case = format!("{location} by {source:?}");
        let before = server.requests().len();
        let store = open_with(&server, location, Some(source), &variables).unwrap();
        assert_eq!(server.requests().len(), before, "{case}");
        for _ in 0..2 {
            assert_eq!(read(&*store, "a", None).await, Ok(b"content".to_vec()), "{case}");
        }
        let requests = server.requests().split_off(before);
        assert_eq!(requests.len(), exchanges + 2, "{case}: {requests:#?}");
        assert!(requests[exchanges].contains(signature), "{case}: {requests:#?}");
    }
}

#[test]
fn an_incomplete_source_is_refused_and_no_other_is_tried() {
    let server = MockServer::start(cloud);
    let web = WebIdentity { token_endpoint: Some(server.url.clone()) };
    let no_id = StoreCredentials::Keys { id: None, secret: "hidden".to_owned(), session_token: None };
    for (location, source, expected) in [
        (s3(), None, "odradek.remote.credentials"),
        (s3(), Some(no_id), "odradek.remote.access.key.id"),
        (s3(), Some(Environment), "AWS_ACCESS_KEY_ID"),
        (s3(), Some(web.clone()), "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (google(), Some(keys(("", "\"hidden\""))), "JSON key"),
        (google(), Some(Environment), "GOOGLE_APPLICATION_CREDENTIALS"),
        (google(), Some(web.clone()), "use instance-role"),
        (azure(), Some(keys(("", "hidden!"))), "Base64"),
        (azure(), Some(Environment), "AZURE_STORAGE_KEY"),
        (azure(), Some(web), "AZURE_FEDERATED_TOKEN_FILE"),
    ] {
        let error = open_with(&server, location, source, &[]).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::Misconfigured, "{error}");
        assert!(error.message.contains(expected) && !error.message.contains("hidden"), "{error}");
    }
    assert_eq!(server.connections_opened(), 0);
}

#[tokio::test]
async fn a_machine_without_a_role_is_denied_and_lacks_no_object() {
    for (status, body) in [(404, ""), (200, "hidden")] {
        let server = MockServer::start(move |_| (status, body.to_owned()));
        for location in [s3(), google(), azure()] {
            let role = InstanceRole { metadata_endpoint: Some(server.url.clone()) };
            let store = open_with(&server, location, Some(role), &[]).unwrap();
            let errors =
                [read(&*store, "a", None).await.unwrap_err(), store.delete(vec!["a".into()]).await.unwrap_err()];
            for error in errors {
                assert_eq!(error.kind, StoreErrorKind::Denied, "{store:?}: {error}");
                assert!(error.message.contains("the instance's role") && !error.message.contains("hidden"), "{error}");
            }
        }
    }
}

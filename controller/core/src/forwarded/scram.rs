//! AlterUserScramCredentials (KIP-554, Kafka's `ScramControlManager`).
//!
//! The client sends a salted password. Only the keys derived from it are written to the metadata log.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, ScramMechanism};
use odradek_metadata::features::SCRAM_LEVEL;
use odradek_metadata::proto::{RemoveScramCredentialRecord, record::Kind};
use odradek_metadata::scram_record;
use odradek_sasl::scram::{ITERATIONS_MAX, ITERATIONS_MIN, credential_of_salted};
use odradek_wire::Str;
use odradek_wire::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use odradek_wire::alter_user_scram_credentials_response::{
    AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
};

use super::error_fields;
use super::security::check_length;
use crate::decider::{Context, Decider, Decision, Draft};

const SALT_BYTES_MAX: usize = 1_024;

/// One item of a request.
#[derive(Clone, Copy)]
enum CredentialChange<'a> {
    Delete(&'a ScramCredentialDeletion),
    Upsert(&'a ScramCredentialUpsertion),
}

impl Decider {
    /// Removes all credentials of a user.
    pub fn delete_user(&mut self, context: &mut Context<'_>, user: &str) -> Decision<Result<(), ApiError>> {
        self.alter_security(context, Operation::Alter, |draft, _| {
            for mechanism in ScramMechanism::ALL {
                if draft.image.scram_credential(user, mechanism).is_some() {
                    draft.push(removal_record(user, mechanism));
                }
            }
            Ok(())
        })
    }

    pub(super) fn answer_alter_scram_credentials(
        &mut self,
        context: &mut Context<'_>,
        request: AlterUserScramCredentialsRequest,
    ) -> Decision<AlterUserScramCredentialsResponse> {
        // For each user, the first change and whether the request has another one for the same user.
        let mut users = BTreeMap::<&Str, (CredentialChange<'_>, bool)>::new();
        let deletions = request.deletions.iter().map(|deletion| (&deletion.name, CredentialChange::Delete(deletion)));
        let upsertions =
            request.upsertions.iter().map(|upsertion| (&upsertion.name, CredentialChange::Upsert(upsertion)));
        for (user, change) in deletions.chain(upsertions) {
            match users.entry(user) {
                Entry::Vacant(first) => drop(first.insert((change, false))),
                Entry::Occupied(mut first) => first.get_mut().1 = true,
            }
        }

        let decision = self.alter_security(context, Operation::Alter, |draft, _| {
            let mut results = Vec::new();
            for (change, is_repeated) in users.values() {
                results.push(draft.change_credential(*change, *is_repeated));
                draft.check_size()?;
            }
            Ok(results)
        });

        decision.map(|results| {
            let results = results.unwrap_or_else(|error| vec![Err(error); users.len()]);
            let results = users.keys().zip(results).map(|(user, result)| {
                let (error_code, error_message) = error_fields(result);
                AlterUserScramCredentialsResult {
                    user: (*user).clone(),
                    error_code,
                    error_message,
                    ..Default::default()
                }
            });
            AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
        })
    }
}

impl Draft {
    /// Applies one user's credential change. If the request has several for the user (`is_repeated`), it fails with
    /// DUPLICATE_RESOURCE, but an error in the first change takes precedence, as in Kafka.
    fn change_credential(&mut self, change: CredentialChange<'_>, is_repeated: bool) -> Result<(), ApiError> {
        if !self.has_metadata_version(SCRAM_LEVEL) {
            let message = "The current metadata.version does not support SCRAM";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
        }
        let record = match change {
            CredentialChange::Delete(deletion) => self.credential_removal(deletion)?,
            CredentialChange::Upsert(upsertion) => credential_record(upsertion)?,
        };
        if is_repeated {
            let message = "A user credential cannot be altered twice in the same request";
            return Err(ApiError::new(ErrorCode::DuplicateResource, message));
        }
        self.push(record);
        Ok(())
    }

    fn credential_removal(&self, deletion: &ScramCredentialDeletion) -> Result<Kind, ApiError> {
        let mechanism = mechanism_of(&deletion.name, deletion.mechanism)?;
        if self.image.scram_credential(&deletion.name, mechanism).is_none() {
            let message = "Attempt to delete a user credential that does not exist";
            return Err(ApiError::new(ErrorCode::ResourceNotFound, message));
        }
        Ok(removal_record(&deletion.name, mechanism))
    }
}

fn removal_record(user: &str, mechanism: ScramMechanism) -> Kind {
    let mechanism = mechanism.code().into();
    Kind::RemoveScramCredential(RemoveScramCredentialRecord { name: user.to_owned(), mechanism })
}

fn credential_record(upsertion: &ScramCredentialUpsertion) -> Result<Kind, ApiError> {
    let ScramCredentialUpsertion { name, salt, salted_password, .. } = upsertion;
    let mechanism = mechanism_of(name, upsertion.mechanism)?;
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if iterations < ITERATIONS_MIN {
        return Err(unacceptable("Too few iterations"));
    }
    if iterations > ITERATIONS_MAX {
        return Err(unacceptable("Too many iterations"));
    }
    if salt.len() > SALT_BYTES_MAX {
        return Err(unacceptable("Salt is too long"));
    }
    // The salted password and the stored key are both outputs of the mechanism's hash function. No password derives a
    // secret of another length, and a short one can be guessed.
    let credential = credential_of_salted(mechanism, salted_password, salt, iterations);
    if salted_password.len() != credential.stored_key.len() {
        return Err(unacceptable("Invalid salted password length"));
    }
    check_length("user name", name.len(), ErrorCode::UnacceptableCredential)?;
    Ok(scram_record(name, mechanism, &credential))
}

fn mechanism_of(user: &str, code: i8) -> Result<ScramMechanism, ApiError> {
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    ScramMechanism::from_code(code)
        .ok_or_else(|| ApiError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism"))
}

fn unacceptable(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::UnacceptableCredential, message)
}

//! Users and roles as Kafka's tools see them: ACLs, SCRAM credentials, and the operations that a caller may do.
//!
//! They can be read here, and are changed with `prkdb user`.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::Arc,
};

use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, CreateAclsRequest,
    CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
    create_acls_request::AclCreation,
    create_acls_response::AclCreationResult,
    delete_acls_response::DeleteAclsFilterResult,
    describe_acls_response::{AclDescription, DescribeAclsResource},
    describe_user_scram_credentials_response::{
        CredentialInfo, DescribeUserScramCredentialsResult,
    },
};
use prkdb_node::security::{Action, Resource, ScramHash, Users};
use prkdb_types::{
    role::{Level, Role, user_name},
    shell::quoted,
};

use super::{
    call::{Call, distinct, int32, message, text},
    errors::{Code, Error, Result, use_command},
};

/// In a filter: any type, pattern, operation or permission.
const ANY: i8 = 1;
/// Types of resources.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;
/// Types of patterns. `MATCH` finds every pattern that covers a name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
/// Operations.
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
const IDEMPOTENT_WRITE: i8 = 12;
const ALLOW: i8 = 3;

/// The type of a resource, the type of its pattern, and its name.
type Pattern = (i8, i8, String);

/// Returns the operations that the caller may do on a resource, one bit for each, if the request asks for them.
pub(super) fn operations(call: &Call, is_asked: bool, resource: Resource<'_>) -> i32 {
    let needs: &[(Action, &[i8])] = match resource {
        _ if !is_asked => return i32::MIN,
        Resource::Collection(_) => &[
            (Action::Observe, &[DESCRIBE, DESCRIBE_CONFIGS]),
            (Action::Read, &[READ]),
            (Action::Write, &[WRITE]),
            (Action::Manage, &[CREATE, DELETE, ALTER, ALTER_CONFIGS]),
        ],
        Resource::Group(_) => &[
            (Action::Observe, &[DESCRIBE]),
            (Action::Commit, &[READ]),
            (Action::Delete, &[DELETE]),
        ],
        Resource::TransactionalId(_) => &[(Action::Write, &[DESCRIBE, WRITE])],
        Resource::Cluster => &[
            (Action::Observe, &[DESCRIBE, DESCRIBE_CONFIGS, IDEMPOTENT_WRITE]),
            (Action::Administer, &[CREATE, ALTER, ALTER_CONFIGS]),
        ],
    };
    let allowed = needs.iter().filter(|(action, _)| call.context.may(*action, resource));
    allowed.flat_map(|(_, operations)| *operations).fold(0, |bits, operation| bits | 1 << operation)
}

/// Returns the operations that a role allows, by resource.
fn acls_of(role: &Role) -> Vec<(Pattern, &'static [i8])> {
    let everything = |topics, others| {
        let literal = |kind, name: &str| (kind, LITERAL, name.to_owned());
        vec![
            (literal(TOPIC, "*"), topics),
            (literal(GROUP, "*"), others),
            (literal(TRANSACTIONAL_ID, "*"), others),
            (literal(CLUSTER, "kafka-cluster"), others),
        ]
    };
    if let Role::Scoped(level, pattern) = role {
        let prefix = pattern.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        let (form, name) = prefix.map_or((LITERAL, pattern.as_str()), |prefix| (PREFIXED, prefix));
        let (topics, groups, ids): (&[i8], &[i8], &[i8]) = match level {
            Level::Reader => (&[READ, DESCRIBE, DESCRIBE_CONFIGS], &[READ, DESCRIBE], &[]),
            Level::Writer => {
                (&[READ, WRITE, DESCRIBE, DESCRIBE_CONFIGS], &[READ, DESCRIBE], &[WRITE, DESCRIBE])
            }
            Level::Owner => (&[ALL], &[ALL], &[ALL]),
        };
        let kinds = [(TOPIC, topics), (GROUP, groups), (TRANSACTIONAL_ID, ids)];
        kinds.map(|(kind, operations)| ((kind, form, name.to_owned()), operations)).into()
    } else if *role == Role::Admin {
        everything(&[ALL][..], &[ALL][..])
    } else if *role == Role::Monitor {
        everything(&[DESCRIBE, DESCRIBE_CONFIGS], &[DESCRIBE])
    } else {
        Vec::new()
    }
}

fn is_selected(filter: &DescribeAclsRequest, (kind, form, name): &Pattern) -> bool {
    let is_named = filter.resource_name_filter.as_deref().is_none_or(|wanted| {
        match (filter.pattern_type_filter, *form) {
            (MATCH, PREFIXED) => wanted.starts_with(name),
            (MATCH, _) => name == wanted || name == "*",
            _ => name == wanted,
        }
    });
    is_named
        && [ANY, *kind].contains(&filter.resource_type_filter)
        && [ANY, MATCH, *form].contains(&filter.pattern_type_filter)
}

async fn users(call: &Call) -> Result<Arc<Users>> {
    call.context.authorise(Action::Administer, Resource::Cluster)?;
    Ok(Users::latest(call.node()).await?)
}

pub(super) async fn describe_acls(
    call: &Call,
    filter: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let users = users(call).await;
    let response = DescribeAclsResponse::default()
        .with_error_code(call.code(&users))
        .with_error_message(message(&users));
    let can_match = filter.host_filter.as_deref().is_none_or(|host| host == "*")
        && [ANY, ALLOW].contains(&filter.permission_type);
    let mut found: BTreeMap<Pattern, BTreeSet<(String, i8)>> = BTreeMap::new();
    for (name, user) in users.iter().filter(|_| can_match).flat_map(|users| users.by_name.entries())
    {
        let principal = format!("User:{name}");
        if filter.principal_filter.as_deref().is_some_and(|wanted| wanted != principal) {
            continue;
        }
        let roles = user.row.roles.iter().filter_map(|role| role.parse().ok());
        for (pattern, operations) in roles
            .flat_map(|role| acls_of(&role))
            .filter(|(pattern, _)| is_selected(&filter, pattern))
        {
            for operation in
                operations.iter().filter(|operation| [ANY, **operation].contains(&filter.operation))
            {
                found.entry(pattern.clone()).or_default().insert((principal.clone(), *operation));
            }
        }
    }
    let acl = |(principal, operation): (String, i8)| {
        let acl = AclDescription::default().with_principal(principal.into()).with_host("*".into());
        acl.with_operation(operation).with_permission_type(ALLOW)
    };
    let resources = found.into_iter().map(|((kind, form, name), acls)| {
        let resource =
            DescribeAclsResource::default().with_resource_type(kind).with_pattern_type(form);
        resource.with_resource_name(name.into()).with_acls(acls.into_iter().map(acl).collect())
    });
    response.with_resources(resources.collect())
}

/// Returns the arguments of `prkdb user grant` that come nearest to an ACL.
fn grant_for(acl: &AclCreation) -> Option<String> {
    let user = user_name(acl.principal.strip_prefix("User:")?).ok()?;
    let level = match acl.operation {
        _ if acl.resource_type == TRANSACTIONAL_ID => "writer",
        READ | DESCRIBE | DESCRIBE_CONFIGS => "reader",
        WRITE => "writer",
        _ => "owner",
    };
    let star = if acl.resource_pattern_type == PREFIXED { "*" } else { "" };
    let role: Role = format!("{level}:{}{star}", acl.resource_name.as_str()).parse().ok()?;
    let fits = acl.permission_type == ALLOW
        && [TOPIC, GROUP, TRANSACTIONAL_ID].contains(&acl.resource_type);
    fits.then(|| format!("{} {}", quoted(user.as_ref()), quoted(role.to_string().as_ref())))
}

pub(super) fn create_acls(
    call: &Call,
    request: CreateAclsRequest,
) -> impl Future<Output = CreateAclsResponse> {
    let results = request.creations.into_iter().map(|acl| {
        let arguments = grant_for(&acl).unwrap_or_else(|| "NAME ROLE".to_owned());
        let refused =
            use_command("PrkDB has roles in place of ACLs", &format!("user grant {arguments}"));
        AclCreationResult::default()
            .with_error_code(call.code(&refused))
            .with_error_message(message(&refused))
    });
    ready(CreateAclsResponse::default().with_results(results.collect()))
}

pub(super) fn delete_acls(
    call: &Call,
    request: DeleteAclsRequest,
) -> impl Future<Output = DeleteAclsResponse> {
    let refused = use_command("PrkDB has roles in place of ACLs", "user revoke NAME ROLE");
    let result = DeleteAclsFilterResult::default()
        .with_error_code(call.code(&refused))
        .with_error_message(message(&refused));
    let results = request.filters.into_iter().map(|_| result.clone());
    ready(DeleteAclsResponse::default().with_filter_results(results.collect()))
}

pub(super) async fn describe_passwords(
    call: &Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = users(call).await;
    let response = DescribeUserScramCredentialsResponse::default()
        .with_error_code(call.code(&users))
        .with_error_message(message(&users));
    let Ok(users) = users else { return response };
    let mut names: Vec<_> = request.users.into_iter().flatten().map(|user| user.name).collect();
    if names.is_empty() {
        names.extend(
            users
                .by_name
                .entries()
                .filter(|(_, user)| user.row.password.is_some())
                .map(|(name, _)| text(name)),
        );
    }
    let results = distinct(names, Clone::clone).into_iter().map(|name| {
        let password = users.by_name.get(name.as_str()).and_then(|user| user.row.password.as_ref());
        let password = password.ok_or_else(|| {
            Error::Kafka(Code::ResourceNotFound, "there is no such user with a password".to_owned())
        });
        let infos = password.iter().flat_map(|password| {
            let offered = [(1, ScramHash::Sha256), (2, ScramHash::Sha512)]
                .into_iter()
                .filter(|(_, hash)| password.offers(*hash));
            offered.map(|(number, _)| {
                CredentialInfo::default()
                    .with_mechanism(number)
                    .with_iterations(int32(password.rounds))
            })
        });
        DescribeUserScramCredentialsResult::default()
            .with_user(name)
            .with_error_code(call.code(&password))
            .with_error_message(message(&password))
            .with_credential_infos(infos.collect())
    });
    response.with_results(results.collect())
}

pub(super) fn alter_passwords(
    call: &Call,
    request: AlterUserScramCredentialsRequest,
) -> impl Future<Output = AlterUserScramCredentialsResponse> {
    let deleted = request.deletions.into_iter().map(|one| one.name);
    let names = deleted.chain(request.upsertions.into_iter().map(|one| one.name)).collect();
    let refused = use_command(
        "PrkDB derives the keys of all mechanisms from the password",
        "user password NAME",
    );
    let result = AlterUserScramCredentialsResult::default()
        .with_error_code(call.code(&refused))
        .with_error_message(message(&refused));
    let results =
        distinct(names, Clone::clone).into_iter().map(|name| result.clone().with_user(name));
    ready(AlterUserScramCredentialsResponse::default().with_results(results.collect()))
}

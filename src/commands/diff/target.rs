//! Finds the cluster of the target. The source's options, variables and profile never supply its servers or credentials.

use prkdb_client::ClientOptions;
use prkdb_documents::failure::{Failure, Result};

use super::Args;
use crate::{
    access::credentials::Source,
    support::{
        config::{Files, Layer},
        session::Session,
        settings::endpoints,
    },
};

/// Returns the connection options of the target; `None` if it is in the cluster of the source.
///
/// # Errors
/// 2 if the target has no address, 13 if its credentials cannot be read.
pub(super) fn options(session: &Session, args: &Args) -> Result<Option<ClientOptions>> {
    let (option, layer) = match (&args.target_profile, &args.target_server) {
        (Some(name), _) => {
            let files = Files::read(session.settings.config_file.as_deref())?;
            (format!("--target-profile: profile '{name}'"), files.profile(name)?.clone())
        }
        (None, Some(addresses)) => {
            let servers = Some(addresses.split(',').map(str::to_owned).collect());
            let layer =
                Layer { servers, token_file: args.target_token_file.clone(), ..Layer::default() };
            ("--target-server".to_owned(), layer)
        }
        (None, None) => return Ok(None),
    };
    let servers = endpoints(&layer.servers.unwrap_or_default())?;
    if servers.is_empty() {
        return Err(Failure::usage(format!("{option} has no server address"))
            .hint("specify HOST or HOST:PORT")
            .into());
    }
    let mut source = match (layer.token_file, layer.tls_cert) {
        (Some(file), _) => Source::TokenFile(file),
        (None, Some(certificate)) => Source::Certificate(certificate, layer.tls_ca),
        (None, None) => Source::None,
    };
    Ok(Some(ClientOptions { servers, ..session.options.clone() }.with_credentials(source.read()?)))
}

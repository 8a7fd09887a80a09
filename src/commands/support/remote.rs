//! Finds the second cluster of a command. The usual options, variables and profile never supply its servers or credentials.

use std::path::Path;

use prkdb_client::ClientOptions;
use prkdb_documents::failure::{Failure, Result};

use super::{
    config::{Files, Layer},
    session::Session,
    settings::endpoints,
};
use crate::access::credentials::Source;

/// The options that select the second cluster.
pub(crate) struct Remote<'a> {
    /// The first word of the options, such as `target` for `--target-profile`.
    pub(crate) role: &'static str,
    pub(crate) profile: Option<&'a str>,
    pub(crate) servers: Option<&'a str>,
    pub(crate) token_file: Option<&'a Path>,
}

impl Remote<'_> {
    /// Returns the connection options of the cluster; `None` if no option selects one.
    ///
    /// # Errors
    /// 2 if the cluster has no address, 13 if its credentials cannot be read.
    pub(crate) fn options(&self, session: &Session) -> Result<Option<ClientOptions>> {
        let role = self.role;
        let (option, layer) = match (self.profile, self.servers) {
            (Some(name), _) => {
                let files = Files::read(session.settings.config_file.as_deref())?;
                (format!("--{role}-profile: profile '{name}'"), files.profile(name)?.clone())
            }
            (None, Some(addresses)) => {
                let servers = Some(addresses.split(',').map(str::to_owned).collect());
                let token_file = self.token_file.map(Path::to_path_buf);
                (format!("--{role}-server"), Layer { servers, token_file, ..Layer::default() })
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
        Ok(Some(
            ClientOptions { servers, ..session.options.clone() }.with_credentials(source.read()?),
        ))
    }
}

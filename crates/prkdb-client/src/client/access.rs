//! Users and tokens.

use std::sync::Arc;

use super::Client;
use crate::{attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Returns the name and the roles that the cluster knows this client by.
    ///
    /// # Errors
    /// `Unauthenticated` if its credentials are missing or wrong.
    pub async fn who_am_i(&self) -> Result<wire::WhoAmIReply, ClientError> {
        let attempts = self.attempts("whoami", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.access().who_am_i(request).await };
        self.shared.call(attempts, wire::WhoAmIRequest {}, call).await
    }

    /// Lists the users.
    ///
    /// # Errors
    /// `PermissionDenied` unless the caller is an admin.
    pub async fn list_users(&self) -> Result<wire::ListUsersReply, ClientError> {
        let attempts = self.attempts("list users", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_users(request).await };
        self.shared.call(attempts, wire::ListUsersRequest {}, call).await
    }

    /// Creates a user and their first token.
    ///
    /// # Errors
    /// `UserExists`; `PermissionDenied` unless the caller is an admin.
    pub async fn create_user(
        &self,
        message: wire::CreateUserRequest,
    ) -> Result<wire::CreateUserReply, ClientError> {
        let attempts = self.attempts("create user", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().create_user(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Grants or revokes roles, or sets a password.
    ///
    /// # Errors
    /// `UserNotFound`; `PermissionDenied` unless the caller is an admin, or sets their own password.
    pub async fn alter_user(
        &self,
        message: wire::AlterUserRequest,
    ) -> Result<wire::AlterUserReply, ClientError> {
        let attempts = self.attempts("alter user", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().alter_user(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Removes a user with their tokens.
    ///
    /// # Errors
    /// `UserNotFound`; `PermissionDenied` unless the caller is an admin.
    pub async fn drop_user(
        &self,
        message: wire::DropUserRequest,
    ) -> Result<wire::DropUserReply, ClientError> {
        let attempts = self.attempts("drop user", Effect::Once);
        let call = |link: Arc<Link>, request| async move { link.access().drop_user(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Lists tokens, without their secrets.
    ///
    /// # Errors
    /// `PermissionDenied` for another user's tokens, unless the caller is an admin.
    pub async fn list_tokens(
        &self,
        message: wire::ListTokensRequest,
    ) -> Result<wire::ListTokensReply, ClientError> {
        let attempts = self.attempts("list tokens", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_tokens(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Creates a token. Only this reply has its secret.
    ///
    /// # Errors
    /// As [`Client::list_tokens`], and `UserNotFound`.
    pub async fn create_token(
        &self,
        message: wire::CreateTokenRequest,
    ) -> Result<wire::CreateTokenReply, ClientError> {
        let attempts = self.attempts("create token", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().create_token(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Revokes a token.
    ///
    /// # Errors
    /// As [`Client::list_tokens`], and `TokenNotFound`.
    pub async fn revoke_token(
        &self,
        message: wire::RevokeTokenRequest,
    ) -> Result<wire::RevokeTokenReply, ClientError> {
        let attempts = self.attempts("revoke token", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().revoke_token(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Returns the client's token if the greeting of its connection has said that it expires soon. It sends no request.
    pub fn expiring_token(&self) -> Option<wire::ExpiringToken> {
        self.shared.pool.expiring_token()
    }

    /// Creates a token that ends with the credential of this client.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn create_session(&self) -> Result<wire::CreateTokenReply, ClientError> {
        let attempts = self.attempts("create session", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().create_session(request).await };
        self.shared.call(attempts, wire::CreateSessionRequest {}, call).await
    }
}

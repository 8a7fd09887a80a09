//! The gRPC service for users, tokens, quotas and clients.

use prkdb_node::{context::Admission, metrics::Method, quotas};
use prkdb_proto::v1::{self, access_server::Access};
use tonic::{Request, Response, Status};

use super::users;

/// The service `Access`.
#[derive(Clone, Debug)]
pub(super) struct AccessService(pub(super) Admission);

#[prkdb_macros::service]
impl Access for AccessService {
    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIReply>, Status> {
        let context = self.0.of(&request);
        let reply = async { users::who_am_i(&context) };
        context.answer_read(Method::WhoAmI, reply).await
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersReply>, Status> {
        let context = self.0.of(&request);
        let reply = users::list(&context, request.into_inner());
        context.answer_read(Method::ListUsers, reply).await
    }

    async fn create_user(
        &self,
        request: Request<v1::CreateUserRequest>,
    ) -> Result<Response<v1::CreateUserReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::create(&context, request.into_inner()));
        context.answer(Method::CreateUser, reply).await
    }

    async fn alter_user(
        &self,
        request: Request<v1::AlterUserRequest>,
    ) -> Result<Response<v1::AlterUserReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::alter(&context, request.into_inner()));
        context.answer(Method::AlterUser, reply).await
    }

    async fn drop_user(
        &self,
        request: Request<v1::DropUserRequest>,
    ) -> Result<Response<v1::DropUserReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::remove(&context, request.into_inner()));
        context.answer(Method::DropUser, reply).await
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::list_tokens(&context, request.into_inner()));
        context.answer_read(Method::ListTokens, reply).await
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::create_token(&context, request.into_inner()));
        context.answer(Method::CreateToken, reply).await
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::revoke_token(&context, request.into_inner()));
        context.answer(Method::RevokeToken, reply).await
    }

    async fn create_session(
        &self,
        request: Request<v1::CreateSessionRequest>,
    ) -> Result<Response<v1::CreateTokenReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(users::create_session(&context));
        context.answer(Method::CreateSession, reply).await
    }

    async fn set_quota(
        &self,
        request: Request<v1::SetQuotaRequest>,
    ) -> Result<Response<v1::SetQuotaReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(quotas::set(&context, request.into_inner()));
        context.answer(Method::SetQuota, reply).await
    }

    async fn list_quotas(
        &self,
        request: Request<v1::ListQuotasRequest>,
    ) -> Result<Response<v1::ListQuotasReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(quotas::list_quotas(&context, request.into_inner()));
        context.answer_read(Method::ListQuotas, reply).await
    }

    async fn list_clients(
        &self,
        request: Request<v1::ListClientsRequest>,
    ) -> Result<Response<v1::ListClientsReply>, Status> {
        let context = self.0.of(&request);
        let reply = Box::pin(quotas::list_clients(&context));
        context.answer_read(Method::ListClients, reply).await
    }
}

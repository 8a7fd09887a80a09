//! The service `Mirrors`. The logic is in [`prkdb_node::mirrors`].

use prkdb_node::{
    catalog::Original,
    context::{Admission, Context},
    groups::mirrored,
    metrics::Method,
    mirrors,
    outcome::Failure,
    security::{Action, Resource},
};
use prkdb_proto::v1::{self, define_mirror_request, mirrors_server::Mirrors};
use prkdb_types::topic;
use tonic::{Request, Response, Status};

use super::{
    collections::{invalid, parse_own_name},
    describe,
    settings::parse_declaration,
};

#[derive(Clone, Debug)]
pub(super) struct MirrorsService(pub(super) Admission);

async fn define(
    context: &Context,
    request: v1::DefineMirrorRequest,
) -> Result<v1::DefineMirrorReply, Failure> {
    context.authorise(Action::Manage, Resource::Collection(&request.name))?;
    context.note_dry_run(request.dry_run);
    let name = parse_own_name(&request.name)?;
    let original = match request.original {
        Some(define_mirror_request::Original::Topic(topic)) => {
            for (name, value) in &topic.settings {
                topic::known(name)
                    .and_then(|(values, _)| values.check(name, value))
                    .map_err(invalid)?;
            }
            Original::Topic {
                partitions: topic.partitions,
                configs: topic.settings.into_iter().collect(),
            }
        }
        Some(define_mirror_request::Original::Collection(collection)) => {
            Original::Collection(Box::new(parse_declaration(collection)?))
        }
        None => return Err(invalid("the request does not have the settings of the mirror")),
    };
    let source = (request.source.unwrap_or_default(), original);
    let (row, properties) = mirrors::define(context, name, source, request.dry_run).await?;
    Ok(v1::DefineMirrorReply {
        collection: Some(describe::with_properties(context, &row, &properties)),
    })
}

#[prkdb_macros::service]
impl Mirrors for MirrorsService {
    async fn list(
        &self,
        request: Request<v1::ListMirrorsRequest>,
    ) -> Result<Response<v1::ListMirrorsReply>, Status> {
        let context = self.0.of(&request);
        context.answer_read(Method::ListMirrors, Box::pin(mirrors::list(&context))).await
    }

    async fn define(
        &self,
        request: Request<v1::DefineMirrorRequest>,
    ) -> Result<Response<v1::DefineMirrorReply>, Status> {
        let context = self.0.of(&request);
        context.answer(Method::DefineMirror, Box::pin(define(&context, request.into_inner()))).await
    }

    async fn ends(
        &self,
        request: Request<v1::MirrorEndsRequest>,
    ) -> Result<Response<v1::MirrorEndsReply>, Status> {
        let context = self.0.of(&request);
        context
            .answer_read(
                Method::MirrorEnds,
                Box::pin(mirrors::ends(&context, request.into_inner())),
            )
            .await
    }

    async fn append(
        &self,
        request: Request<v1::AppendMirrorRequest>,
    ) -> Result<Response<v1::AppendMirrorReply>, Status> {
        let context = self.0.of(&request);
        context
            .answer(Method::AppendMirror, Box::pin(mirrors::append(&context, request.into_inner())))
            .await
    }

    async fn read_group(
        &self,
        request: Request<v1::ReadMirrorGroupRequest>,
    ) -> Result<Response<v1::ReadMirrorGroupReply>, Status> {
        let context = self.0.of(&request);
        context
            .answer_read(
                Method::ReadMirrorGroup,
                Box::pin(mirrored::read(&context, request.get_ref())),
            )
            .await
    }

    async fn commit(
        &self,
        request: Request<v1::CommitMirrorGroupRequest>,
    ) -> Result<Response<v1::CommitMirrorGroupReply>, Status> {
        let context = self.0.of(&request);
        context
            .answer(
                Method::CommitMirrorGroup,
                Box::pin(mirrored::commit(&context, request.into_inner())),
            )
            .await
    }

    async fn report(
        &self,
        request: Request<v1::ReportMirrorsRequest>,
    ) -> Result<Response<v1::ReportMirrorsReply>, Status> {
        let context = self.0.of(&request);
        context
            .answer(
                Method::ReportMirrors,
                Box::pin(mirrors::report(&context, request.into_inner())),
            )
            .await
    }

    async fn promote(
        &self,
        request: Request<v1::PromoteMirrorRequest>,
    ) -> Result<Response<v1::PromoteMirrorReply>, Status> {
        let context = self.0.of(&request);
        context
            .answer(
                Method::PromoteMirror,
                Box::pin(mirrors::promote(&context, request.into_inner())),
            )
            .await
    }
}

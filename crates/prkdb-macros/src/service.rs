//! Implements a gRPC service from `async fn`s, as `async_trait` does, in about half the compile time.
//!
//! The methods of tonic's traits have lifetime bounds. Under such bounds rustc does not cache its
//! proof that a future is `Send`, and walks through all types of the node again for each handler.
//! So the trait's method only forwards, and the future is made in a method without bounds.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Error, FnArg, ImplItem, ItemImpl, Result, ReturnType};

pub(crate) fn expand(block: &ItemImpl) -> Result<TokenStream> {
    let Some((service, _)) = &block.trait_ else {
        return Err(Error::new_spanned(&block.self_ty, "expected `impl Service for Type`"));
    };
    let (mut declared, mut handlers, mut items) = (Vec::new(), Vec::new(), Vec::new());
    for item in &block.items {
        let ImplItem::Fn(method) = item else {
            items.push(quote!(#item));
            continue;
        };
        let (attributes, signature, body) = (&method.attrs, &method.sig, &method.block);
        let (Some(FnArg::Typed(request)), ReturnType::Type(_, reply)) =
            (signature.inputs.last(), &signature.output)
        else {
            return Err(Error::new_spanned(signature, "expected `(&self, request) -> reply`"));
        };
        let (name, request_type) = (&signature.ident, &request.ty);
        let handler = format_ident!("{name}_handler");
        declared.push(quote!(fn #handler(&self, request: #request_type) -> Boxed<'_, #reply>;));
        handlers.push(quote! {
            #(#attributes)*
            fn #handler(&self, #request) -> Boxed<'_, #reply> {
                Box::pin(async move {
                    // With its type, the result is coerced like that of a function.
                    let reply: #reply = #body;
                    reply
                })
            }
        });
        items.push(quote! {
            fn #name<'this, 'call>(&'this self, request: #request_type) -> Boxed<'call, #reply>
            where
                'this: 'call,
                Self: 'call,
            {
                Handlers::#handler(self, request)
            }
        });
    }
    let (attributes, implementer) = (&block.attrs, &block.self_ty);
    Ok(quote! {
        const _: () = {
            type Boxed<'a, T> = ::std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
            trait Handlers: #service { #(#declared)* }
            #(#attributes)*
            impl Handlers for #implementer { #(#handlers)* }
            impl #service for #implementer { #(#items)* }
        };
    })
}

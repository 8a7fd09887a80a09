//! The query of a table. Its methods have the names of those on a collection.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{DeriveInput, Ident};

use super::column::{Format, SqlColumn};
use crate::{field::Methods, query::method};

pub(super) fn derive(input: &DeriveInput, query: &Ident, columns: &[SqlColumn<'_>]) -> TokenStream {
    let (row, vis) = (&input.ident, &input.vis);
    let methods = columns.iter().flat_map(|column| methods(row, column));
    quote! {
        /// A SQL query with methods that are named after the fields.
        #[must_use = "a query does nothing until it ends with a call that is awaited"]
        #vis struct #query(::prkdb_orm::derive::Select);

        #[automatically_derived]
        impl ::prkdb_orm::SqlQuery for #query {
            type Row = #row;

            fn from_select(select: ::prkdb_orm::derive::Select) -> Self {
                Self(select)
            }

            fn into_select(self) -> ::prkdb_orm::derive::Select {
                self.0
            }
        }

        #[allow(dead_code, missing_docs, private_bounds, private_interfaces, unreachable_pub)]
        impl #query {
            #(#methods)*
        }
    }
}

fn methods(row: &Ident, column: &SqlColumn<'_>) -> Vec<TokenStream> {
    let (ty, constant) = (column.value_type(), column.constant());
    let filter = |end: &str, parameters: TokenStream, call: &str, arguments: TokenStream| {
        let (method, call) = (method(column.field, end), format_ident!("{call}"));
        quote! {
            pub fn #method(self, #parameters) -> Self {
                ::prkdb_orm::SqlQuery::filter(self, #row::#constant.#call(#arguments))
            }
        }
    };
    let mut methods = Vec::new();
    if column.field.present.is_some() {
        methods.extend(["is_none", "is_some"].map(|end| filter(end, quote!(), end, quote!())));
    }
    if column.format == Format::Json {
        return methods;
    }
    let mut ends = vec!["eq", "ne", "gt", "gte", "lt", "lte"];
    let mut taken = quote!(#ty);
    let into = quote!(::core::convert::Into::<#ty>::into);
    match column.field.methods {
        Methods::Text => {
            ends.extend(["starts_with", "ends_with", "contains"]);
            taken = quote!(impl Into<#ty>);
        }
        Methods::Bool => {
            methods.push(filter("is_true", quote!(), "eq", quote!(true)));
            methods.push(filter("is_false", quote!(), "eq", quote!(false)));
        }
        Methods::Ordered | Methods::None => {
            methods.push(filter(
                "between",
                quote!(from: #ty, to: #ty),
                "between",
                quote!(from, to),
            ));
        }
    }
    methods.extend(
        ends.iter().map(|end| filter(end, quote!(value: #taken), end, quote!(#into(value)))),
    );
    let values = quote!(values: impl IntoIterator<Item = #taken>);
    methods.push(filter("in", values, "is_in", quote!(values.into_iter().map(#into))));
    for end in ["", "_desc"] {
        let method = format_ident!("order_by_{}{end}", column.field.name());
        let order = format_ident!("order_by{end}");
        methods.push(quote! {
            pub fn #method(self) -> Self {
                ::prkdb_orm::SqlQuery::#order(self, #row::#constant)
            }
        });
    }
    methods
}

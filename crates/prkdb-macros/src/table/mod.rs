//! `#[derive(Table)]`.

mod column;
mod query;

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DeriveInput, LitStr, Result};

use self::column::{Format, SqlColumn, check_name};
use crate::{
    attributes::CollectionOptions,
    collection::{self, Index},
    field::Column,
};

struct Table<'a> {
    input: &'a DeriveInput,
    columns: Vec<SqlColumn<'a>>,
    /// The fields without a column.
    skipped: Vec<SqlColumn<'a>>,
    key: Vec<&'a Column<'a>>,
    indexes: Vec<Index<'a>>,
}

pub(crate) fn derive(input: &DeriveInput) -> Result<TokenStream> {
    let Data::Struct(data) = &input.data else {
        let message = "a table type must be a struct with named fields";
        return Err(syn::Error::new_spanned(&input.ident, message));
    };
    let (fields, options) = (collection::columns(input)?, CollectionOptions::of(input)?);
    let all =
        fields.iter().zip(&data.fields).map(|(field, it)| SqlColumn::of(input, field, &it.attrs));
    let all = all.collect::<Result<Vec<_>>>()?;
    let (columns, skipped) = all.into_iter().partition(SqlColumn::has_column);
    let key = collection::key(input, &fields, &options.key)?;
    let table = Table {
        input,
        columns,
        skipped,
        key,
        indexes: collection::all_indexes(&fields, &options)?,
    };
    table.check()?;

    let (row, vis) = (&input.ident, &input.vis);
    let query_ident = format_ident!("{row}SqlQuery");
    let query = query::derive(input, &query_ident, &table.columns);
    let constants = table.columns.iter().enumerate().map(|(position, column)| {
        let (name, ty, value) =
            (column.constant(), column.value_type(), column.constant_value(position));
        quote! {
            /// The field of this name, for conditions and updates in SQL.
            #vis const #name: ::prkdb_orm::Field<#row, #ty> = #value;
        }
    });
    let (info, key, values) = (table.info(&options.name)?, table.key_items(), table.value_items());
    Ok(quote! {
        const _: () = {
            use ::prkdb_orm::derive as __orm;

            #[allow(private_interfaces, unreachable_pub)]
            impl #row {
                #(#constants)*
            }

            #[automatically_derived]
            impl ::prkdb_orm::Table for #row {
                type SqlQuery = #query_ident;
                #key
                #info
                #values
            }

            #query
        };
    })
}

impl Table<'_> {
    fn positions(&self, fields: &[&Column<'_>]) -> Vec<usize> {
        let position =
            |field: &&Column<'_>| self.columns.iter().position(|it| it.field.ident == field.ident);
        fields.iter().filter_map(position).collect()
    }

    fn indexed(&self) -> impl Iterator<Item = &Column<'_>> {
        self.key.iter().chain(self.indexes.iter().flat_map(|index| &index.columns)).copied()
    }

    fn is_indexed(&self, column: &SqlColumn<'_>) -> bool {
        column.references.is_some() || self.indexed().any(|it| it.ident == column.field.ident)
    }

    fn check(&self) -> Result<()> {
        self.indexed().try_for_each(|field| field.check_is_stored("be a key or be indexed"))?;
        if let Some(column) =
            self.skipped.iter().find(|it| self.indexed().any(|field| field.ident == it.field.ident))
        {
            let message = "a field with #[column(skip)] cannot be a key or be indexed";
            return Err(syn::Error::new_spanned(column.field.ident, message));
        }
        for column in &self.columns {
            let is_in =
                |fields: &[&Column<'_>]| fields.iter().any(|it| it.ident == column.field.ident);
            let mut dense =
                self.indexes.iter().filter(|it| it.options.is_unique && !it.options.is_sparse);
            let namesakes =
                self.columns.iter().filter(|it| it.name.eq_ignore_ascii_case(&column.name));
            let is_option = column.field.present.is_some();
            let message = if is_option && is_in(&self.key) {
                "the key of a table cannot be an `Option`"
            } else if is_option && dense.any(|index| is_in(&index.columns)) {
                "a unique index on an `Option` must be `sparse`: in SQL any number of rows may have no value"
            } else if column.format == Format::Json && self.is_indexed(column) {
                "a JSON column can neither be a key nor be indexed"
            } else if column.is_auto && !(self.key.len() == 1 && is_in(&self.key)) {
                "only a key of one field can be `auto`"
            } else if namesakes.count() > 1 {
                "two columns have the same name"
            } else {
                continue;
            };
            return Err(syn::Error::new_spanned(column.field.ident, message));
        }
        Ok(())
    }

    fn info(&self, collection: &str) -> Result<TokenStream> {
        let (row, mut name) = (&self.input.ident, collection.to_owned());
        for attribute in self.input.attrs.iter().filter(|it| it.path().is_ident("table")) {
            attribute.parse_nested_meta(|meta| {
                if !meta.path.is_ident("name") {
                    return Err(meta.error("a table can have a `name = \"..\"`"));
                }
                name = meta.value()?.parse::<LitStr>()?.value();
                Ok(())
            })?;
        }
        check_name(&name, row)?;
        let columns = self.columns.iter().map(|column| column.info(row, self.is_indexed(column)));
        let key = self.positions(&self.key);
        let indexes = self.indexes.iter().map(|Index { name, columns, options }| {
            let (columns, is_unique) = (self.positions(columns), options.is_unique);
            quote!(__orm::IndexInfo { name: #name, columns: &[#(#columns),*], is_unique: #is_unique })
        });
        let undecided =
            self.skipped.iter().filter(|it| it.is_undecided()).map(|it| it.field.name());
        let computed =
            self.columns.iter().chain(&self.skipped).filter_map(|it| it.field.computed_name());
        Ok(quote! {
            fn table_info() -> &'static __orm::TableInfo {
                static INFO: __orm::TableInfo = __orm::TableInfo {
                    name: #name,
                    collection: #collection,
                    columns: &[#(#columns),*],
                    key: &[#(#key),*],
                    indexes: &[#(#indexes),*],
                    undecided: &[#(#undecided),*],
                    computed: &[#(#computed),*],
                };
                &INFO
            }
        })
    }

    fn key_items(&self) -> TokenStream {
        let (ty, _) = collection::one_or_tuple(&self.key);
        let is_single = self.key.len() == 1;
        let shape = if is_single { quote!(One) } else { quote!(Several) };
        let columns = self.positions(&self.key).into_iter().filter_map(|at| self.columns.get(at));
        let decoded = columns.clone().map(SqlColumn::decode);
        let encoded = columns.enumerate().map(|(position, column)| {
            let position = syn::Index::from(position);
            let part = if is_single { quote!(key) } else { quote!(&key.#position) };
            column.encode(&self.input.ident, &part)
        });
        let fields: Vec<_> = self.key.iter().map(|field| field.ident).collect();
        quote! {
            type Key = #ty;
            type KeyShape = __orm::#shape;

            fn row_key(&self) -> #ty {
                (#(::core::clone::Clone::clone(&self.#fields)),*)
            }

            fn set_row_key(&mut self, key: #ty) {
                (#(self.#fields),*) = key;
            }

            fn encode_key(key: &#ty) -> __orm::Result<__orm::Row> {
                __orm::Result::Ok(::std::vec![#(#encoded?),*])
            }

            fn decode_key(values: __orm::Row) -> __orm::Result<#ty> {
                let mut values = values.into_iter();
                let key = (#(#decoded),*);
                __orm::Result::Ok(key)
            }
        }
    }

    fn value_items(&self) -> TokenStream {
        let encoded = self.columns.iter().map(|column| {
            let field = column.field.ident;
            column.encode(&self.input.ident, &quote!(&self.#field))
        });
        let default = |it: &SqlColumn<'_>| {
            it.default.clone().unwrap_or_else(|| quote!(::core::default::Default::default()))
        };
        let fields = self.columns.iter().chain(&self.skipped).map(|column| column.field.ident);
        let decoded =
            self.columns.iter().map(SqlColumn::decode).chain(self.skipped.iter().map(default));
        quote! {
            fn encode_row(&self) -> __orm::Result<__orm::Row> {
                __orm::Result::Ok(::std::vec![#(#encoded?),*])
            }

            fn decode_row(values: __orm::Row) -> __orm::Result<Self> {
                let mut values = values.into_iter();
                __orm::Result::Ok(Self { #(#fields: #decoded),* })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_derive_refuses_what_sql_cannot_keep() {
        for (fields, expected) in [
            ("id: Option<u8>", "cannot be an `Option`"),
            ("id: u8, #[index(unique)] a: Option<u8>", "must be `sparse`"),
            ("id: u8, #[index] #[column(json)] a: A", "a JSON column"),
            ("id: u8, #[column(auto)] a: u8", "only a key"),
            ("id: u8, #[column(name = \"ID\")] a: u8", "the same name"),
            ("id: u8, #[column(stored, skip)] a: u8", "either `stored` or `skip`"),
            ("id: u8, #[index] #[column(skip)] a: u8", "cannot be a key or be indexed"),
            ("id: u8, #[column(blob)] a: u8", "`text` or `json`"),
        ] {
            let input = syn::parse_str(&format!("struct Row {{ {fields} }}")).unwrap();
            let message = super::derive(&input).unwrap_err().to_string();
            assert!(message.contains(expected), "{fields}: {message}");
        }
    }
}

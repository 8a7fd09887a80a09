//! A field as a column, from its attributes `#[column(..)]`, `#[references(..)]` and `#[serde(default)]`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::{
    Attribute, DeriveInput, ExprPath, Ident, LitInt, LitStr, Meta, Result, Token, Type,
    punctuated::Punctuated, spanned::Spanned as _,
};

use crate::field::Column;

/// PostgreSQL cuts longer names without an error.
const NAME_BYTES_MAX: usize = 63;

/// Three texts of this length fit into one index of MySQL.
const DEFAULT_LENGTH: u32 = 255;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Native,
    Text,
    Json,
}

pub(super) struct SqlColumn<'a> {
    pub(super) field: &'a Column<'a>,
    pub(super) name: String,
    pub(super) format: Format,
    pub(super) is_auto: bool,
    /// Set by `#[column(stored)]` and `#[column(skip)]`.
    is_stored: Option<bool>,
    pub(super) references: Option<Type>,
    /// The expression that makes the field's default.
    pub(super) default: Option<TokenStream>,
    length: Option<u32>,
}

impl<'a> SqlColumn<'a> {
    pub(super) fn of(
        input: &DeriveInput,
        field: &'a Column<'a>,
        attrs: &[Attribute],
    ) -> Result<Self> {
        let (row, ident, ty) = (&input.ident, field.ident, field.ty);
        let of_row = serde_default(&input.attrs, &quote!(#row))?.map(|row| quote!(#row.#ident));
        let mut column = Self {
            field,
            name: field.name(),
            format: Format::Native,
            is_auto: false,
            is_stored: None,
            references: None,
            default: serde_default(attrs, &quote!(#ty))?.or(of_row),
            length: None,
        };
        for attribute in attrs {
            if attribute.path().is_ident("references") {
                column.references = Some(attribute.parse_args()?);
            } else if attribute.path().is_ident("column") {
                attribute.parse_nested_meta(|meta| column.read(&meta))?;
            }
        }
        check_name(&column.name, ident)?;
        Ok(column)
    }

    fn read(&mut self, meta: &syn::meta::ParseNestedMeta<'_>) -> Result<()> {
        match meta.path.get_ident().map(ToString::to_string).as_deref() {
            Some("name") => self.name = meta.value()?.parse::<LitStr>()?.value(),
            Some("length") => self.length = Some(meta.value()?.parse::<LitInt>()?.base10_parse()?),
            Some("text") if self.format == Format::Native => self.format = Format::Text,
            Some("json") if self.format == Format::Native => self.format = Format::Json,
            Some("auto") => self.is_auto = true,
            Some(word @ ("stored" | "skip")) if self.is_stored.is_none() => {
                self.is_stored = Some(word == "stored");
            }
            _ => {
                let message = "a column can be either `text` or `json`, either `stored` or `skip`, be `auto`, and have a `name = \"..\"` and a `length = N`";
                return Err(meta.error(message));
            }
        }
        Ok(())
    }

    /// Returns whether the field has a column. By default, it does not if serde skips it in either direction.
    pub(super) fn has_column(&self) -> bool {
        self.is_stored.unwrap_or(self.field.skipped.is_none())
    }

    /// Returns whether the field is left without a column only because serde skips it in one direction.
    pub(super) fn is_undecided(&self) -> bool {
        self.is_stored.is_none()
            && self.field.skipped.as_ref().is_some_and(|it| !it.path().is_ident("skip"))
    }

    /// Returns the type of the field without its `Option`.
    pub(super) fn value_type(&self) -> &Type {
        self.field.present.unwrap_or(self.field.ty)
    }

    /// Returns the name of the constant that represents the field in conditions.
    pub(super) fn constant(&self) -> Ident {
        format_ident!("{}", self.field.name().to_uppercase())
    }

    pub(super) fn constant_value(&self, position: usize) -> TokenStream {
        let ty = self.value_type();
        let make = match self.format {
            Format::Native => quote!(native_field),
            Format::Text => quote!(text_field),
            Format::Json => quote!(json_field),
        };
        quote_spanned!(ty.span()=> ::prkdb_orm::derive::#make::<_, #ty>(#position))
    }

    /// Returns the expression that makes a SQL value of a reference to the field.
    pub(super) fn encode(&self, row: &Ident, value: &TokenStream) -> TokenStream {
        let constant = self.constant();
        match self.field.present {
            Some(_) => {
                quote!(#row::#constant.encode_option(::core::option::Option::as_ref(#value)))
            }
            None => quote!(#row::#constant.encode(#value)),
        }
    }

    /// Returns the expression that reads the field from the iterator `values`.
    pub(super) fn decode(&self) -> TokenStream {
        let constant = self.constant();
        match self.field.present {
            Some(_) => quote!(Self::#constant.decode_option(values.next())?),
            None => quote!(Self::#constant.decode(values.next())?),
        }
    }

    pub(super) fn info(&self, row: &Ident, is_indexed: bool) -> TokenStream {
        let Self { name, is_auto, length, .. } = self;
        let (has_own_length, length) = (length.is_some(), length.unwrap_or(DEFAULT_LENGTH));
        let (constant, is_nullable) = (self.constant(), self.field.present.is_some());
        let default = optional(self.default.as_ref().map(|default| {
            let value = self.encode(row, &quote!(&#default));
            quote!(|| #value)
        }));
        let aliases = self.field.aliases();
        let ty = self.value_type();
        let references = optional(self.references.as_ref().map(
            |other| quote_spanned!(other.span()=> ::prkdb_orm::derive::table_with_key::<#other, #ty>),
        ));
        quote! {
            ::prkdb_orm::derive::ColumnInfo {
                name: #name,
                aliases: &[#(#aliases),*],
                kind: #row::#constant.kind(),
                is_nullable: #is_nullable,
                is_auto: #is_auto,
                is_indexed: #is_indexed,
                length: #length,
                has_own_length: #has_own_length,
                default: #default,
                references: #references,
            }
        }
    }
}

fn optional(value: Option<TokenStream>) -> TokenStream {
    value.map_or_else(
        || quote!(::core::option::Option::None),
        |it| quote!(::core::option::Option::Some(#it)),
    )
}

/// Returns the call that produces the value of `#[serde(default)]`, if the field has that attribute.
fn serde_default(attrs: &[Attribute], ty: &TokenStream) -> Result<Option<TokenStream>> {
    let lists = attrs.iter().filter(|it| it.path().is_ident("serde"));
    let lists =
        lists.flat_map(|it| it.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated));
    Ok(match lists.flatten().find(|part| part.path().is_ident("default")) {
        Some(Meta::NameValue(syn::MetaNameValue { value, .. })) => {
            let function: ExprPath = syn::parse2::<LitStr>(quote!(#value))?.parse()?;
            Some(quote!(#function()))
        }
        Some(_) => Some(quote!(<#ty as ::core::default::Default>::default())),
        None => None,
    })
}

pub(super) fn check_name(name: &str, at: &Ident) -> Result<()> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('\0') {
        let message = format!(
            "a table or column name must have 1 to {NAME_BYTES_MAX} bytes, and must not contain NUL"
        );
        return Err(syn::Error::new_spanned(at, message));
    }
    Ok(())
}

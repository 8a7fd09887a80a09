//! Parses the attributes `#[collection(..)]` and `#[index(..)]`.

use syn::{
    Attribute, DeriveInput, Ident, LitStr, Result, Token, meta::ParseNestedMeta, parenthesized,
    punctuated::Punctuated,
};

/// The longest name of a collection: its indexes have the name with eight more characters.
const NAME_BYTES_MAX: usize = 241;

/// The options of an index, from its attribute.
#[derive(Default)]
pub(crate) struct IndexOptions {
    pub(crate) name: Option<LitStr>,
    pub(crate) is_unique: bool,
    pub(crate) is_sparse: bool,
    /// Several fields, if the attribute is on the struct.
    pub(crate) fields: Vec<Ident>,
}

impl IndexOptions {
    /// Reads the attribute of a field.
    pub(crate) fn of_field(attribute: &Attribute) -> Result<Self> {
        let mut options = Self::default();
        if !matches!(attribute.meta, syn::Meta::Path(_)) {
            attribute.parse_nested_meta(|meta| {
                if options.read(&meta)? {
                    return Ok(());
                }
                Err(meta.error("an index can be `unique` and `sparse`, and have a `name = \"..\"`"))
            })?;
        }
        Ok(options)
    }

    /// Reads one option. Returns `false` if there is none of that name.
    fn read(&mut self, meta: &ParseNestedMeta<'_>) -> Result<bool> {
        if meta.path.is_ident("unique") {
            self.is_unique = true;
        } else if meta.path.is_ident("sparse") {
            self.is_sparse = true;
        } else if meta.path.is_ident("name") {
            let name = meta.value()?.parse::<LitStr>()?;
            if name.value().is_empty() {
                return Err(syn::Error::new_spanned(
                    name,
                    "the name of an index must not be empty",
                ));
            }
            self.name = Some(name);
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// The options from the attributes of the struct.
pub(crate) struct CollectionOptions {
    pub(crate) name: String,
    pub(crate) key: Vec<Ident>,
    pub(crate) indexes: Vec<IndexOptions>,
}

impl CollectionOptions {
    pub(crate) fn of(input: &DeriveInput) -> Result<Self> {
        let mut options = Self { name: String::new(), key: Vec::new(), indexes: Vec::new() };
        for attribute in input.attrs.iter().filter(|it| it.path().is_ident("collection")) {
            attribute.parse_nested_meta(|meta| options.read(&meta))?;
        }
        if options.name.is_empty() {
            options.name = input.ident.to_string();
            check_name(&options.name, &input.ident)?;
        }
        Ok(options)
    }

    fn read(&mut self, meta: &ParseNestedMeta<'_>) -> Result<()> {
        if meta.path.is_ident("name") {
            let name = meta.value()?.parse::<LitStr>()?;
            self.name = name.value();
            check_name(&self.name, &name)
        } else if meta.path.is_ident("key") {
            self.key = field_list(meta)?;
            Ok(())
        } else if meta.path.is_ident("index") {
            let mut index = IndexOptions::default();
            meta.parse_nested_meta(|meta| {
                if meta.path.is_ident("fields") {
                    index.fields = field_list(&meta)?;
                } else if !index.read(&meta)? {
                    return Err(meta.error(
                        "an index has `fields(..)`, can be `unique` and `sparse`, and have a `name = \"..\"`",
                    ));
                }
                Ok(())
            })?;
            if index.fields.is_empty() {
                return Err(meta.error("an index must list its fields: `index(fields(role, age))`"));
            }
            self.indexes.push(index);
            Ok(())
        } else {
            Err(meta
                .error("a collection can have a `name = \"..\"`, a `key(..)` and an `index(..)`"))
        }
    }
}

/// Reads the names of fields in parentheses.
fn field_list(meta: &ParseNestedMeta<'_>) -> Result<Vec<Ident>> {
    let content;
    parenthesized!(content in meta.input);
    let fields = Punctuated::<Ident, Token![,]>::parse_terminated(&content)?;
    if fields.is_empty() || fields.len() > 6 {
        return Err(meta.error("expected one to six fields"));
    }
    Ok(fields.into_iter().collect())
}

fn check_name(name: &str, at: &impl quote::ToTokens) -> Result<()> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let message = if name.is_empty() || name.len() > NAME_BYTES_MAX {
        format!("a collection name must have 1 to {NAME_BYTES_MAX} characters")
    } else if name.starts_with("__") {
        "names that begin with two underscores are reserved for PrkDB".to_owned()
    } else if matches!(name, "." | "..") || !name.chars().all(is_allowed) {
        "a collection name may contain only A-Z, a-z, 0-9, dot, underscore and hyphen".to_owned()
    } else {
        return Ok(());
    };
    Err(syn::Error::new_spanned(at, message))
}

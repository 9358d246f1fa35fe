//! Lists the methods, messages, fields and enum values of protobuf descriptors.
//!
//! Names count as well as numbers, because generated clients and the JSON mapping depend on them.

use super::surface::ApiSurface;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, MethodDescriptorProto,
};

/// Returns the descriptors of `docent.v1`, as gRPC reflection serves them.
pub(super) fn current_descriptors() -> FileDescriptorSet {
    docent_proto::from_bytes("the descriptors of docent.v1", docent_proto::V1_DESCRIPTORS.into()).unwrap()
}

pub(super) fn describe(descriptors: &FileDescriptorSet) -> ApiSurface {
    let mut surface = ApiSurface::default();
    for file in &descriptors.file {
        let package = file.package();
        for service in &file.service {
            for method in &service.method {
                surface.add(&format!("{package}.{}/{}", service.name(), method.name()), &method_definition(method));
            }
        }
        for message in &file.message_type {
            add_message(&mut surface, package, message);
        }
        for enumeration in &file.enum_type {
            add_enum(&mut surface, package, enumeration);
        }
    }
    surface
}

fn add_message(surface: &mut ApiSurface, scope: &str, message: &DescriptorProto) {
    let name = format!("{scope}.{}", message.name());
    let is_map_entry = message.options.as_ref().is_some_and(|options| options.map_entry());
    surface.add(&name, if is_map_entry { "map entry" } else { "message" });
    for field in &message.field {
        surface.add(&format!("{name}.{}", field.name()), &field_definition(message, field));
    }
    for nested_message in &message.nested_type {
        add_message(surface, &name, nested_message);
    }
    for enumeration in &message.enum_type {
        add_enum(surface, &name, enumeration);
    }
}

fn add_enum(surface: &mut ApiSurface, scope: &str, enumeration: &EnumDescriptorProto) {
    let name = format!("{scope}.{}", enumeration.name());
    surface.add(&name, "enum");
    for value in &enumeration.value {
        surface.add(&format!("{name}.{}", value.name()), &value.number().to_string());
    }
}

fn method_definition(method: &MethodDescriptorProto) -> String {
    let input = method_argument(method.input_type(), method.client_streaming());
    let output = method_argument(method.output_type(), method.server_streaming());
    format!("({input}) returns ({output})")
}

fn method_argument(type_name: &str, is_stream: bool) -> String {
    let prefix = if is_stream { "stream " } else { "" };
    format!("{prefix}{}", type_name.trim_start_matches('.'))
}

/// Returns a field's number, cardinality and type, such as `3 repeated string`.
fn field_definition(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let type_name = match field.r#type() {
        Type::Message | Type::Enum => field.type_name().trim_start_matches('.').to_owned(),
        scalar => format!("{scalar:?}").to_lowercase(),
    };
    let number = field.number();
    if field.label() == Label::Repeated {
        return format!("{number} repeated {type_name}");
    }
    if field.proto3_optional() {
        return format!("{number} optional {type_name}");
    }
    match field.oneof_index {
        Some(index) => format!("{number} {type_name} in oneof {}", message.oneof_decl[index as usize].name()),
        None => format!("{number} {type_name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_types::{EnumValueDescriptorProto, FileDescriptorProto, OneofDescriptorProto, ServiceDescriptorProto};

    fn field(name: &str, number: i32) -> FieldDescriptorProto {
        FieldDescriptorProto {
            name: Some(name.to_owned()),
            number: Some(number),
            r#type: Some(Type::String.into()),
            ..Default::default()
        }
    }

    fn enum_value(name: &str, number: i32) -> EnumValueDescriptorProto {
        EnumValueDescriptorProto { name: Some(name.to_owned()), number: Some(number), options: None }
    }

    fn method(name: &str) -> MethodDescriptorProto {
        MethodDescriptorProto {
            name: Some(name.to_owned()),
            input_type: Some(".shop.Item".to_owned()),
            output_type: Some(".shop.Item".to_owned()),
            ..Default::default()
        }
    }

    fn released_file() -> FileDescriptorProto {
        let state = EnumDescriptorProto {
            name: Some("State".to_owned()),
            value: vec![enum_value("LIVE", 0)],
            ..Default::default()
        };
        let item = DescriptorProto {
            name: Some("Item".to_owned()),
            field: vec![field("title", 1)],
            enum_type: vec![state],
            ..Default::default()
        };
        let service =
            ServiceDescriptorProto { name: Some("Shop".to_owned()), method: vec![method("Put")], options: None };
        FileDescriptorProto {
            package: Some("shop".to_owned()),
            message_type: vec![item],
            service: vec![service],
            ..Default::default()
        }
    }

    fn breaking_changes(change: impl FnOnce(&mut FileDescriptorProto)) -> Vec<String> {
        let released = describe(&FileDescriptorSet { file: vec![released_file()] });
        let mut file = released_file();
        change(&mut file);
        describe(&FileDescriptorSet { file: vec![file] }).breaking_changes_since(&released.to_text())
    }

    #[test]
    fn additions_are_compatible() {
        let changes = breaking_changes(|file| {
            file.message_type[0].field.push(field("brand", 2));
            file.message_type[0].enum_type[0].value.push(enum_value("SOLD", 1));
            file.message_type.push(DescriptorProto { name: Some("User".to_owned()), ..Default::default() });
            file.service[0].method.push(method("Get"));
        });
        assert_eq!(changes, [""; 0]);
    }

    #[test]
    fn a_removed_or_renamed_element_is_reported() {
        assert_eq!(breaking_changes(|file| file.service[0].method.clear()), ["shop.Shop/Put was removed"]);
        assert_eq!(breaking_changes(|file| file.message_type[0].field.clear()), ["shop.Item.title was removed"]);
        assert_eq!(
            breaking_changes(|file| file.message_type[0].field[0] = field("name", 1)),
            ["shop.Item.title was removed"]
        );
        assert_eq!(
            breaking_changes(|file| file.message_type[0].enum_type[0].value.clear()),
            ["shop.Item.State.LIVE was removed"]
        );
    }

    #[test]
    fn a_new_number_is_reported() {
        assert_eq!(
            breaking_changes(|file| file.message_type[0].field[0].number = Some(2)),
            ["shop.Item.title changed from `1 string` to `2 string`"]
        );
        assert_eq!(
            breaking_changes(|file| file.message_type[0].enum_type[0].value[0].number = Some(1)),
            ["shop.Item.State.LIVE changed from `0` to `1`"]
        );
    }

    #[test]
    fn a_new_type_or_cardinality_is_reported() {
        assert_eq!(
            breaking_changes(|file| file.message_type[0].field[0].set_type(Type::Bytes)),
            ["shop.Item.title changed from `1 string` to `1 bytes`"]
        );
        assert_eq!(
            breaking_changes(|file| file.message_type[0].field[0].set_label(Label::Repeated)),
            ["shop.Item.title changed from `1 string` to `1 repeated string`"]
        );
        let changes = breaking_changes(|file| {
            let choice = OneofDescriptorProto { name: Some("choice".to_owned()), options: None };
            file.message_type[0].oneof_decl.push(choice);
            file.message_type[0].field[0].oneof_index = Some(0);
        });
        assert_eq!(changes, ["shop.Item.title changed from `1 string` to `1 string in oneof choice`"]);
        assert_eq!(
            breaking_changes(|file| file.service[0].method[0].server_streaming = Some(true)),
            [
                "shop.Shop/Put changed from `(shop.Item) returns (shop.Item)` to `(shop.Item) returns (stream shop.Item)`"
            ]
        );
    }
}

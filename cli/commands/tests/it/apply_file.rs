//! The unit tests of `src/commands/apply/file.rs`.

use docent_commands::commands::apply::file::ConfigFile;
use std::path::Path;

#[test]
fn a_mistake_is_reported_with_its_line() {
    for (text, expected) in [
        ("# nothing\n", "f configures nothing"),
        ("[limits]\nstored = 1", "f:2: unknown field `stored`"),
        ("[limits]\nstored_bytes = 'much'", "f:2: expected a size"),
        ("[limits]\nstored_bytes = -1", "f:2: expected a size"),
        ("[limits]\n\nmodel_bytes = 0", "f:3: limits.model_bytes"),
        ("[collections.a]\n[scenarios.home]", "f:2: unknown field `scenarios`"),
        ("[collections.a]\n[collections.B]", "f:2: "),
        ("[collections.a]\n[collections.ab.scenarios.x]\nfilter = 'a <'", "f:3: collections.ab.scenarios.x.filter"),
        ("[scenarios.x]\nboost = [{ filter = 'a', factor = 0 }]", "f:2: scenarios.x.boost[0].factor"),
        ("[schema.types.'a.b']\nmeaning = 'positive'\nweight = -1", "f:3: schema.types.a.b.weight"),
        ("[schema]\nrevision = 3\ntypes = {}", "f:2: schema.revision"),
        ("\n[schedules.s]", "f:2: schedules.s.every"),
        ("[schedules.s]\nevery = '1h'\n[schedules.s.settings]\ndimm = 8", "f:4: schedules.s.settings.dimm"),
    ] {
        let message = ConfigFile::parse(Path::new("f"), text.to_owned()).expect_err(text).to_string();
        assert!(message.starts_with(expected), "{text}\n{message}");
    }
}

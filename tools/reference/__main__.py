"""Write all reference pages and the schema of the log."""

from tools.reference import commands, event_schema, events, library, metrics, settings

event_schema.SCHEMA_FILE.write_text(event_schema.render_schema(), "utf-8")
for generator in (settings, events, metrics, library, commands):
    generator.PAGE_FILE.write_text(generator.render_page(), "utf-8")

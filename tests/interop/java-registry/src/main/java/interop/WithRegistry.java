package interop;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.CachedSchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.SchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.RestService;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentSchemaRegistryCoder;

/**
 * Confluent's Java client and Flink's coder against an empty registry: {@code WithRegistry URLS}. Prints OK at its end.
 *
 * <p>The client's own canonical and normalised forms of Avro judge the texts that the registry stores.
 */
public final class WithRegistry {
    /** Written as people do: with blanks, redundant namespaces, and keys in any order. */
    private static final List<String> SPELLINGS = List.of(
            "{ \"type\": \"string\" }",
            """
            {"fields": [{"type": {"type": "long", "logicalType": "timestamp-millis"}, "name": "at", "doc": "größe \\"x\\""},
                        {"default": null, "name": "next", "type": ["null", "shop.Order"], "aliases": ["following"]},
                        {"name": "state", "order": "descending", "type":
                            {"type": "enum", "namespace": "shop", "name": "State", "symbols": ["NEW", "PAID"], "default": "NEW"}},
                        {"name": "hash", "type": {"size": 4, "type": "fixed", "name": "other.Hash"}}],
             "name": "shop.Order", "type": "record", "doc": "An order.", "owner": "sales", "area": {"b": 1, "a": [2]}}""",
            """
            {"type": "record", "name": "Price", "aliases": ["old.Cost"], "fields": [
                {"name": "amount", "type": {"scale": 2, "type": "bytes", "precision": 9, "logicalType": "decimal"}},
                {"name": "rate", "type": "double", "default": 1.5, "z": true, "a": false},
                {"name": "tags", "type": {"type": "map", "values": {"type": "array", "items": {"type": "int"}}}, "default": {}}]}""");
    private static final String NAME = "{\"name\":\"name\",\"type\":\"string\"}";

    private static String urls;

    public static void main(String[] arguments) throws Exception {
        urls = arguments[0];
        storedTexts();
        evolution();
        System.out.println("OK");
    }

    /** A new client, so that no cache stands in for the registry. */
    private static SchemaRegistryClient client() {
        return new CachedSchemaRegistryClient(urls, 100);
    }

    private static void storedTexts() throws Exception {
        RestService rest = new RestService(urls);
        for (String text : SPELLINGS) {
            AvroSchema schema = new AvroSchema(text);
            String subject = "spelling-" + SPELLINGS.indexOf(text);
            int id = rest.registerSchema(text, subject);
            equal(rest.getId(id).getSchemaString(), schema.canonicalString());
            equal(client().getId(subject, schema), id);
            int normalised = rest.registerSchema(text, subject + "-normalised", true).getId();
            equal(rest.getId(normalised).getSchemaString(), schema.normalize().canonicalString());
        }
    }

    private static void evolution() throws Exception {
        AvroSchema first = user(NAME);
        ByteArrayOutputStream prefix = new ByteArrayOutputStream();
        new ConfluentSchemaRegistryCoder("users-value", client()).writeSchema(first.rawSchema(), prefix);
        Schema read = new ConfluentSchemaRegistryCoder(client()).readSchema(new ByteArrayInputStream(prefix.toByteArray()));
        equal(read, first.rawSchema());

        AvroSchema second = user(NAME + ",{\"name\":\"age\",\"type\":\"int\",\"default\":0}");
        int id = client().register("users-value", second);
        equal(client().getLatestSchemaMetadata("users-value").getId(), id);
        equal(client().getVersion("users-value", second), 2);
        AvroSchema breaking = user(NAME + ",{\"name\":\"email\",\"type\":\"string\"}");
        List<String> reasons = client().testCompatibilityVerbose("users-value", breaking);
        equal(reasons.toString().contains("email"), true);
        equal(client().testCompatibility("unknown-value", breaking), true);
        refused(409, () -> client().register("users-value", breaking));
        refused(40403, () -> client().getId("users-value", breaking));

        String team = "{\"type\":\"record\",\"name\":\"Team\",\"fields\":[{\"name\":\"lead\",\"type\":\"shop.User\"}]}";
        List<SchemaReference> references = List.of(new SchemaReference("shop.User", "users-value", 1));
        AvroSchema referring = new AvroSchema(team, references, Map.of("shop.User", first.canonicalString()), null);
        int teamId = client().register("teams-value", referring);
        equal(client().getSchemaBySubjectAndId("teams-value", teamId).rawSchema(), referring.rawSchema());

        client().updateCompatibility("users-value", "NONE");
        equal(client().getCompatibility("users-value"), "NONE");
        client().register("users-value", breaking);
        client().deleteConfig("users-value");
        equal(client().deleteSchemaVersion("users-value", "3"), 3);
        equal(client().getAllVersions("users-value"), List.of(1, 2));
        equal(client().setMode("IMPORT", "moved-value"), "IMPORT");
        equal(client().register("moved-value", user(""), 4, 900), 900);
        client().deleteMode("moved-value");
        equal(client().getSchemas("moved", false, true).size(), 1);
        equal(client().deleteSubject("teams-value"), List.of(1));
        equal(client().deleteSubject("teams-value", true), List.of(1));
        refused(40403, () -> client().getSchemaById(teamId));
    }

    private static AvroSchema user(String fields) {
        return new AvroSchema("{\"type\":\"record\",\"name\":\"shop.User\",\"fields\":[" + fields + "]}");
    }

    private static void equal(Object found, Object expected) {
        if (!Objects.equals(found, expected)) {
            throw new AssertionError("\n   found: " + found + "\nexpected: " + expected);
        }
    }

    private static void refused(int code, Callable<?> call) throws Exception {
        try {
            throw new AssertionError(call.call() + " in place of error " + code);
        } catch (RestClientException refusal) {
            equal(refusal.getErrorCode(), code);
        }
    }
}

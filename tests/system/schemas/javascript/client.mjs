// Confluent's client against the registry whose URL is the argument.
import assert from "node:assert/strict";
import confluent from "@confluentinc/schemaregistry";

const { SchemaRegistryClient, SerdeType, Compatibility } = confluent;
const connect = () => new SchemaRegistryClient({ baseURLs: [process.argv[2]] });
const client = connect();
const reading = { kelvin: 290.5, name: "boiler" };

for (const format of ["Avro", "Json"]) {
  const options = { autoRegisterSchemas: true };
  const serializer = new confluent[`${format}Serializer`](client, SerdeType.VALUE, options);
  const deserializer = new confluent[`${format}Deserializer`](connect(), SerdeType.VALUE, {});
  const bytes = await serializer.serialize(format, reading);
  assert.deepEqual({ ...(await deserializer.deserialize(format, bytes)) }, reading);
}

const proto = (type) => ({
  schemaType: "PROTOBUF",
  schema: `syntax = "proto3"; message M { ${type} a = 1; }`,
});
const id = await client.register("p-value", proto("int32"));
const serialized = await connect().getBySubjectAndId("p-value", id, "serialized");
assert.equal(await connect().getId("p-value", serialized), id);
assert.equal(await client.testSubjectCompatibility("p-value", proto("int64")), true);
await assert.rejects(client.register("p-value", proto("string")), { status: 409 });
await client.updateCompatibility("p-value", Compatibility.NONE);
assert.equal(await client.getCompatibility("p-value"), Compatibility.NONE);
await client.register("p-value", proto("string"));
assert.equal((await connect().getLatestSchemaMetadata("p-value")).version, 2);
assert.deepEqual(await client.deleteSubject("p-value"), [1, 2]);
assert.deepEqual(await client.getAllSubjects(), ["Avro-value", "Json-value"]);
console.log("passed");

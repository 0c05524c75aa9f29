// Confluent's serializers for JavaScript against an empty registry. Prints OK at its end.
//
//   with_registry.js URLS
//
// Every value is read with a new client, so that no cache stands in for the registry.
'use strict';

const assert = require('node:assert/strict');
const fs = require('node:fs');
const path = require('node:path');
const protobuf = require('@bufbuild/protobuf');
const wkt = require('@bufbuild/protobuf/wkt');
const confluent = require('@confluentinc/schemaregistry');

const { VALUE } = confluent.SerdeType;
const SOURCES = path.join(__dirname, '../python/schemas');
const PREFIX_AND_HEADER = [confluent.PrefixSchemaIdSerializer, confluent.HeaderSchemaIdSerializer];

const client = () => new confluent.SchemaRegistryClient({ baseURLs: process.argv[2].split(',') });

/** Serializes a value with its id in a prefix and in a header. Returns what a consumer makes of both. */
async function passThrough(language, topic, settings, value) {
  const read = [];
  for (const schemaIdSerializer of PREFIX_AND_HEADER) {
    const headers = {};
    const serializer = new confluent[`${language}Serializer`](client(), VALUE, { ...settings, schemaIdSerializer });
    const bytes = await serializer.serialize(topic, value, headers);
    read.push(await new confluent[`${language}Deserializer`](client(), VALUE, {}).deserialize(topic, bytes, headers));
  }
  return read;
}

async function avroAndJson() {
  const value = { name: 'Roberta', visits: 3 };
  for (const language of ['Avro', 'Json']) {
    for (const settings of [{ autoRegisterSchemas: true }, { useLatestVersion: true }]) {
      for (const read of await passThrough(language, language, settings, value)) assert.deepEqual({ ...read }, value);
    }
    assert.deepEqual(await client().getAllVersions(`${language}-value`), [1]);
  }
  const record = (name, fields) => JSON.stringify({ type: 'record', name, fields });
  const user = { schema: record('shop.User', [{ name: 'name', type: 'string' }]) };
  await client().register('user', user, false);
  const references = [{ name: 'shop.User', subject: 'user', version: 1 }];
  await client().register('teams-value', { schema: record('Team', [{ name: 'lead', type: 'shop.User' }]), references }, false);
  for (const read of await passThrough('Avro', 'teams', { useLatestVersion: true }, { lead: { name: 'Roberta' } })) {
    assert.equal(read.lead.name, 'Roberta');
  }
  const breaking = { schema: record('shop.User', [{ name: 'email', type: 'string' }]) };
  assert.equal(await client().testSubjectCompatibility('user', breaking), false);
  await assert.rejects(client().register('user', breaking, false), { status: 409 });
  await client().updateCompatibility('user', confluent.Compatibility.NONE);
  assert.equal(await client().getCompatibility('user'), 'NONE');
  await client().register('user', breaking, false);
  assert.equal(await client().deleteSubjectVersion('user', 2, false), 2);
}

/** Registers a file as text, and returns the registry's descriptor of it. */
async function descriptorOf(file, subject, references) {
  const schema = fs.readFileSync(path.join(SOURCES, file), 'utf8');
  await client().register(subject, { schema, schemaType: 'PROTOBUF', references }, false);
  const stored = await client().getLatestSchemaMetadata(subject, 'serialized');
  return { ...protobuf.fromBinary(wkt.FileDescriptorProtoSchema, Buffer.from(stored.schema, 'base64')), name: file };
}

async function protobufFromText() {
  const shared = 'common/customer.proto';
  const customer = await descriptorOf(shared, shared, []);
  const delivery = await descriptorOf('delivery.proto', 'parcels-value', [{ name: shared, subject: shared, version: 1 }]);
  const file = [wkt.file_google_protobuf_struct.proto, customer, delivery];
  const registry = protobuf.createFileRegistry(protobuf.create(wkt.FileDescriptorSetSchema, { file }));
  for (const [name, value] of [
    ['post.Parcel', { weights: { box: 3 }, recipient: { name: 'Ada' }, extras: { fragile: true }, note: '', locker: 4 }],
    ['post.Parcel.Scan', { depot: 'north' }],
    ['post.Letter', { postage: 'FIRST' }],
  ]) {
    const kind = registry.getMessage(name);
    for (const read of await passThrough('Protobuf', 'parcels', { autoRegisterSchemas: true, registry }, protobuf.fromJson(kind, value))) {
      assert.deepEqual(protobuf.toJson(kind, read), value);
    }
  }
  // The serializer's descriptors were the same schemas as the texts.
  for (const subject of [shared, 'parcels-value']) assert.equal((await client().getLatestSchemaMetadata(subject)).version, 1);
}

avroAndJson().then(protobufFromText).then(() => console.log('OK'));

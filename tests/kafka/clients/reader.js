// A KafkaJS consumer with the default settings, which prints the values of a topic: reader.js BOOTSTRAP TOPIC GROUP [earliest]
const { Kafka, logLevel } = require("kafkajs");

const [broker, topic, groupId, start] = process.argv.slice(2);
const consumer = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING }).consumer({ groupId, maxWaitTimeInMs: 200 });

(async () => {
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: start === "earliest" });
  await consumer.run({ eachMessage: async ({ message }) => console.log(message.value.toString()) });
})();

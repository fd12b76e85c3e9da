import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.errors.IllegalSaslStateException;
import org.apache.kafka.common.errors.SecurityDisabledException;

/** What is not served: the client says so at once instead of trying for ever. */
final class RefusalChecks {
    private RefusalChecks() {}

    static void addTo(Suite suite) {
        suite.add("SASL is refused", RefusalChecks::sasl);
        suite.add("access rules are switched off", RefusalChecks::accessRules);
        suite.add("nothing moves and no transaction runs", RefusalChecks::nothing);
    }

    private static void sasl(Broker broker) throws Exception {
        String login = "org.apache.kafka.common.security.%s required username=\"u\" password=\"p\";";
        Map<String, String> modules =
            Map.of("PLAIN", "plain.PlainLoginModule", "SCRAM-SHA-256", "scram.ScramLoginModule");
        for (Map.Entry<String, String> module : modules.entrySet()) {
            try (Admin admin = Admin.create(Map.of(
                    "bootstrap.servers", broker.bootstrap, "security.protocol", "SASL_PLAINTEXT",
                    "sasl.mechanism", module.getKey(),
                    "sasl.jaas.config", login.formatted(module.getValue())))) {
                Broker.fails(IllegalSaslStateException.class,
                    () -> admin.listTopics().names().get(15, TimeUnit.SECONDS));
            }
        }
    }

    private static void accessRules(Broker broker) throws Exception {
        Broker.fails(SecurityDisabledException.class,
            () -> broker.admin.describeAcls(AclBindingFilter.ANY).values().get());
        Broker.fails(SecurityDisabledException.class,
            () -> broker.admin.deleteAcls(List.of(AclBindingFilter.ANY)).all().get());
    }

    private static void nothing(Broker broker) throws Exception {
        Broker.equal(Map.of(), broker.admin.listPartitionReassignments().reassignments().get(),
            "partitions that move");
        String id = broker.fresh("transaction");
        Broker.equal(List.of(), List.copyOf(broker.admin.listTransactions(
            new ListTransactionsOptions().filterOnTransactionalIdPattern(id)).all().get()),
            "transactions");
    }
}

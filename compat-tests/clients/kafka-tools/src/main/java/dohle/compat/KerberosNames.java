package dohle.compat;

import java.io.IOException;
import java.util.List;
import org.apache.kafka.common.security.kerberos.KerberosName;
import org.apache.kafka.common.security.kerberos.KerberosShortNamer;

/** Prints the user that Kafka derives from Kerberos principals. The arguments are the default realm, then pairs of rules and a principal. */
public final class KerberosNames {
    private KerberosNames() {}

    public static void main(String[] args) {
        for (int i = 1; i + 1 < args.length; i += 2) {
            System.out.println(map(args[0], args[i], args[i + 1]));
        }
    }

    private static String map(String defaultRealm, String rules, String principal) {
        KerberosShortNamer namer;
        try {
            namer = KerberosShortNamer.fromUnparsedRules(defaultRealm, List.of(rules.split(",")));
        } catch (IllegalArgumentException error) {
            return "invalid";
        }
        try {
            return "user " + namer.shortName(KerberosName.parse(principal));
        } catch (IOException | IllegalArgumentException | IndexOutOfBoundsException error) {
            return "rejected";
        }
    }
}

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.util.Base64;

/** A self-signed certificate for the name localhost. */
final class Certificate {
  private static final String PASSWORD = "changeit";

  /** Writes cert.pem and key.pem. */
  static void issue(Path folder)
      throws GeneralSecurityException, InterruptedException, IOException {
    File store = folder.resolve("store.p12").toFile();
    String keytool =
        "keytool -genkeypair -keyalg RSA -alias own -dname CN=localhost"
            + " -ext san=dns:localhost -keystore store.p12 -storepass "
            + PASSWORD;
    var command = new ProcessBuilder(keytool.split(" ")).directory(folder.toFile());
    assertEquals(0, command.start().waitFor());

    var keys = KeyStore.getInstance(store, PASSWORD.toCharArray());
    byte[] key = keys.getKey("own", PASSWORD.toCharArray()).getEncoded();
    writePem(folder.resolve("key.pem"), "PRIVATE KEY", key);
    writePem(folder.resolve("cert.pem"), "CERTIFICATE", keys.getCertificate("own").getEncoded());
  }

  private static void writePem(Path path, String label, byte[] content) throws IOException {
    String body = Base64.getMimeEncoder().encodeToString(content);
    Files.writeString(path, "-----BEGIN %s-----%n%s%n-----END %1$s-----%n".formatted(label, body));
  }
}

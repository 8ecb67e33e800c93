import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.vault.core.VaultOperations;

/** Starts with Spring Cloud Vault, and prints the mounts and the properties that the arguments name. */
@EnableAutoConfiguration
public class Spring {
  public static void main(String[] properties) {
    try (var context = SpringApplication.run(Spring.class)) {
      for (String property : properties) {
        System.out.println(property + "=" + context.getEnvironment().getProperty(property));
      }
      System.out.println("mounts=" + context.getBean(VaultOperations.class).opsForSys().getMounts().keySet());
    }
  }
}

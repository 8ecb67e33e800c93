import io.github.jopenlibs.vault.Vault;
import io.github.jopenlibs.vault.VaultConfig;

/** Discovers the engine versions with vault-java-driver, and prints the password of one secret. */
public class Driver {
  public static void main(String[] args) throws Exception {
    Vault vault = Vault.create(new VaultConfig().build(), true, 2);
    System.out.println(vault.getSecretEngineVersions());
    System.out.println(vault.logical().read(args[0]).getData().get("password"));
  }
}

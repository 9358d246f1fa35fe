// Reads lines of a type's name, a space and JSON. Decodes each with the generated type, and prints it as JSON again.

import java.util.Scanner;
import org.openapitools.client.ApiClient;

public class Decode {
    public static void main(String[] args) throws Exception {
        var mapper = ApiClient.createDefaultObjectMapper();
        var lines = new Scanner(System.in);
        while (lines.hasNext()) {
            var type = Class.forName("org.openapitools.client.model." + lines.next());
            System.out.write(mapper.writeValueAsBytes(mapper.readValue(lines.nextLine(), type)));
            System.out.println();
        }
    }
}
